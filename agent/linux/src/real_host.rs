//! Builds the [`Host`] of a real machine from the clients for its files, commands and APIs.

use std::sync::Arc;
use std::time::Duration;

use camino::{Utf8Component, Utf8PathBuf};
use liftlock_agent_host::{Commands, Files, Host, HostError, HostResult, Kube, Layout, Shortcuts, Trees};
use liftlock_proto::name::NodeName;

use crate::etcd::RealEtcd;
use crate::kube::RealKube;
use crate::packages::{NodePackages, PackageSettings};
use crate::probe::RealProbe;
use crate::runtime::RealRuntime;
use crate::sandbox::RealSandboxes;
pub use crate::system::programs::PATH;
use crate::system::{RealClock, RealCommands, RealDetour, RealFiles, RealTrees};
use crate::tls::RealTls;

/// The part of the agent's configuration that describes the machine.
#[derive(Debug, Clone)]
pub struct RealConfig {
    /// This node's name in the cluster.
    pub node: NodeName,
    /// The fixed paths of the node's folders and files.
    pub layout: Layout,
    /// Folders that are searched for programs; [`PATH`] on a real node.
    pub path: Vec<Utf8PathBuf>,
    /// The container runtime's socket: a path, with or without the prefix `unix://`. If `None`, the
    /// kubelet's setting is used.
    pub runtime_endpoint: Option<String>,
    /// The endpoint of this node's etcd. If `None`, the agent uses the endpoint in etcd's manifest.
    pub etcd_endpoint: Option<String>,
    /// How long a step keeps asking an API server that does not answer. The default is
    /// [`liftlock_agent_host::API_TIMEOUT`].
    pub api_timeout: Duration,
    /// The shortcuts that the agent may take to make `kubeadm upgrade` faster on a control plane.
    pub shortcuts: Shortcuts,
    /// Whether API clients take a detour while this control plane is upgraded.
    pub api_detour: bool,
    /// Whether the node must prove that it works for pods before it is uncordoned.
    pub node_proof: bool,
    /// The package manager, and where the packages come from.
    pub packages: PackageSettings,
}

/// Builds the [`Host`], the agent's interface to a real or simulated node. Building it reads
/// nothing from the node. The root folder and the state folder must be absolute paths, because
/// other paths are compared with them.
pub fn host(config: &RealConfig) -> HostResult<Host> {
    let layout = config.layout.clone();
    for folder in [&layout.root, &layout.state_dir] {
        if !folder.is_absolute() || folder.components().any(|part| part == Utf8Component::ParentDir) {
            return Err(HostError::Malformed {
                what: format!("the folder {folder} in the agent's configuration is invalid"),
                why: "it must be an absolute path without `..`".to_owned(),
            });
        }
    }
    let files: Arc<dyn Files> = Arc::new(RealFiles::new(layout.clone()));
    let trees: Arc<dyn Trees> = Arc::new(RealTrees::new(layout.clone()));
    let commands: Arc<dyn Commands> = Arc::new(RealCommands::new(&layout, config.path.clone()));
    let real = Arc::new(RealKube::new(config.node.clone(), layout.clone(), files.clone()));
    let kube: Arc<dyn Kube> = real.clone();
    let endpoint = config.runtime_endpoint.clone();
    let runtime = Arc::new(RealRuntime::new(layout.clone(), files.clone(), commands.clone(), endpoint));
    let sandboxes = RealSandboxes::new(&layout, &config.path, runtime.clone());
    let probe = RealProbe { kube: real.clone(), runtime: runtime.clone() };
    let etcd = RealEtcd::new(layout.clone(), files.clone(), config.etcd_endpoint.clone());
    let packages = NodePackages::new(
        &config.packages,
        &layout,
        &files,
        commands.clone(),
        &trees,
        kube.clone(),
        config.path.clone(),
    );
    Ok(Host {
        detour: config.api_detour.then(|| Arc::new(RealDetour::new(&layout, config.path.clone())) as _),
        // A simulated node rehearses only if it imitates the programs of a sandbox.
        sandboxes: (layout.root == "/" || layout.at("/usr/bin/setpriv").exists())
            .then(|| Arc::new(sandboxes) as _),
        probe: (config.node_proof && layout.root == "/").then(|| Arc::new(probe) as _),
        layout,
        files,
        trees,
        commands,
        system_packages: Arc::new(packages.of_system()),
        packages: Arc::new(packages),
        tls: Arc::new(RealTls),
        kube,
        objects: real,
        etcd: Arc::new(etcd),
        runtime,
        clock: Arc::new(RealClock),
        api_timeout: config.api_timeout,
        shortcuts: config.shortcuts,
    })
}
