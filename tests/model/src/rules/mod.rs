//! A model of the behaviour of Kubernetes and kubeadm. Both the in-memory simulation ([`super`])
//! and the stand-in programs of the end-to-end tests (`tests/standin`) use this model.
//!
//! [`upgrade`] and [`membership`] take a kubeadm command and the current state, and return a list
//! of [`Action`]s. The simulation carries out these actions in memory. The stand-in kubeadm carries
//! them out on real files and a real API.
//!
//! To support a new Kubernetes minor version, add a row in [`release`].

use camino::Utf8PathBuf;

pub mod addons;
pub mod api;
pub mod manifest;
pub mod membership;
pub mod patches;
mod policy;
pub mod release;
pub mod upgrade;

use release::Release;

/// One action of kubeadm. The paths in an action are written as they would be on a real node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Prints a line.
    Say(String),
    /// Prints a line on standard error.
    Warn(String),
    /// Ends the command with this error.
    Fail(String),
    /// Pulls these images.
    PullImages(Vec<String>),
    /// Creates a folder that only root can read.
    MakeFolder(Utf8PathBuf),
    /// Writes a file.
    WriteFile(Utf8PathBuf, String),
    /// Copies a file, or a folder with its content.
    Copy(Utf8PathBuf, Utf8PathBuf),
    /// Removes a file.
    Remove(Utf8PathBuf),
    /// Removes everything in a folder.
    Empty(Utf8PathBuf),
    /// Writes the cluster's CA to this file. On a control plane, also writes the private keys of
    /// all CAs.
    WriteAuthority(Utf8PathBuf),
    /// Issues new certificates or a new kubeconfig for a component.
    IssueCertificates(&'static str),
    /// Prints the hash of a running static pod. The hash changes when the pod's manifest changes.
    ReadHash(&'static str),
    /// Moves a static pod manifest. If a later action fails, kubeadm restores the old manifest.
    MoveManifest(Utf8PathBuf, Utf8PathBuf),
    /// Waits until a static pod runs with its current manifest.
    AwaitStaticPod(&'static str),
    /// Makes the new manifests final: a later failure no longer restores the old manifests. Also
    /// removes the temporary folder in which kubeadm prepared the new manifests.
    KeepManifests(Utf8PathBuf),
    /// Writes this release's version to the `ConfigMap` kubeadm-config. Writes the release's
    /// kubelet configuration to the `ConfigMap` kubelet-config.
    UploadConfiguration(Release),
    /// Applies `coredns` or `kube-proxy`.
    ApplyAddon(&'static str, Release),
    /// Waits for a ready pod of the cluster's DNS. The command prints nothing meanwhile.
    AwaitDns,
    /// Removes the annotation with the container runtime's socket from the Node.
    ForgetCriSocket,
    /// Starts the kubelet again.
    RestartKubelet,
    /// Stops the kubelet.
    StopKubelet,
    /// Stops all containers that the kubelet started.
    StopContainers,
    /// Waits until the kubelet has its own credentials.
    AwaitCredentials,
    /// Adds this node to the etcd cluster as a member.
    AddMember,
    /// Removes this node's member from etcd.
    RemoveMember,
    /// Waits until the kubelet has created its Node. On a control plane, also labels the Node.
    AwaitNode {
        /// Whether the node is a control plane.
        control_plane: bool,
    },
}
