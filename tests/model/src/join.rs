//! Simulates machines that join the cluster. Also simulates how a control plane creates the join
//! credentials for these machines.

use async_trait::async_trait;
use liftlock_agent_host::idle::WorkLock;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{HostError, HostResult};
use liftlock_agent_node::invitation::{self, Invitation, Invitations, NotInvited};
use liftlock_proto::name::PlanId;
use liftlock_proto::plan::Role;
use serde_json::Value;

use super::Twin;
use super::kubeadm::{SECOND_RUNTIME, SEVERAL_RUNTIMES};
use super::world::World;
use crate::rules::Action;
use crate::rules::manifest::{Node, kubelet_config};
use crate::rules::membership::{AUTHORITY, Newcomer};
use crate::rules::release::Release;

/// The cluster's CA, which is the same on every machine.
pub(super) const CA: &str = "-----BEGIN CERTIFICATE-----\n\
MIIBQDCB86ADAgECAhQRqj2cPexMwhyFxfw2xhv6gbkxDDAFBgMrZXAwFTETMBEG\n\
A1UEAwwKa3ViZXJuZXRlczAgFw0yNjExMjgxMzAyNDRaGA8yMTI2MTEwNDEzMDI0\n\
NFowFTETMBEGA1UEAwwKa3ViZXJuZXRlczAqMAUGAytlcAMhAA5W1sBipsHOvos7\n\
vaSI09J4+vmCr97czKwyptfXeJfHo1MwUTAdBgNVHQ4EFgQUjscn3MpE1y44vxCV\n\
RTJk9KO1yVwwHwYDVR0jBBgwFoAUjscn3MpE1y44vxCVRTJk9KO1yVwwDwYDVR0T\n\
AQH/BAUwAwEB/zAFBgMrZXADQQBAuJZD1QanCAT8i+hdIWre7u6ixj1ktw+3s46W\n\
QNMGaUumdY0zu7xVu4fNC4O8JEV4atdPJJWR2/54lUWNXj4M\n\
-----END CERTIFICATE-----\n";

/// kubeadm stores encrypted certificates in the cluster. This key decrypts them.
pub(super) const CERTIFICATE_KEY: &str = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";

/// Asks a control plane of the simulated cluster for an invitation, as a coordinator would. An
/// invitation contains the credentials with which a machine joins the cluster.
pub(super) struct Inviter {
    pub(super) twin: Twin,
    pub(super) node: String,
}

#[async_trait]
impl Invitations for Inviter {
    async fn ask(&self, _: &Permit, _: &PlanId) -> HostResult<Invitation> {
        let refused = |why: String| HostError::Malformed {
            what: "an invitation to the simulated cluster".to_owned(),
            why,
        };
        let host = {
            let world = self.twin.world();
            let runs = |name: &&String| {
                **name != self.node
                    && world.machine(name).is_some_and(|machine| machine.containers.contains_key("etcd"))
            };
            world.cluster.etcd_members.iter().find(runs).cloned()
        };
        let host = host.ok_or_else(|| refused("no control plane runs".to_owned()))?;
        let idle = WorkLock::default()
            .idle()
            .ok_or_else(|| refused("another task is changing the node".to_owned()))?;
        let node = self.node.parse().map_err(|error| refused(format!("{error}")))?;
        invitation::make(&self.twin.host(&host), &idle, &node, Role::ControlPlane).await.map_err(|error| {
            match error {
                NotInvited::Refused(why) => refused(why),
                NotInvited::Host(error) => error,
            }
        })
    }
}

/// Returns a simulated node that uses `name` as both its name and its address.
pub(super) fn host(name: &str) -> Node {
    Node { name: name.to_owned(), address: name.to_owned() }
}

impl World {
    /// Describes a machine that is about to join the cluster.
    pub(super) fn newcomer(&self, name: &str, control_plane: bool) -> Newcomer {
        let others = self.cluster.etcd_members.iter().filter(|member| *member != name);
        let own = control_plane.then(|| host(name));
        Newcomer {
            node: host(name),
            control_plane,
            release: Release(self.cluster.version),
            configuration: self.cluster.configuration(),
            kubelet_config: kubelet_config(Release(self.cluster.version)),
            members: others.map(|member| host(member)).chain(own).collect(),
            authority: AUTHORITY.into(),
        }
    }
}

/// The actions that `kubeadm join` carries out. Returns kubeadm's error message if the command
/// fails before its first action.
pub(super) fn join(world: &World, node: &str, options: &[&str]) -> Result<Vec<Action>, String> {
    let machine = world.machine(node).ok_or("no such machine")?;
    let path = options.iter().find_map(|option| option.strip_prefix("--config="));
    let path = path.ok_or("discovery: Invalid value: \"\": bootstrapToken or file must be set")?;
    let file =
        machine.disk.read(path.into()).ok_or_else(|| format!("open {path}: no such file or directory"))?;
    let configuration: Value = serde_json::from_slice(file).map_err(|error| error.to_string())?;
    let text = |pointer: &str| configuration.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    if !world.cluster.tokens.iter().any(|token| token == text("/discovery/bootstrapToken/token")) {
        return Err("couldn't validate the identity of the API Server".to_owned());
    }
    let control_plane = configuration.get("controlPlane").is_some();
    if control_plane && text("/controlPlane/certificateKey") != CERTIFICATE_KEY {
        return Err("[download-certs] error decrypting secret data with provided key".to_owned());
    }
    if machine.disk.exists(SECOND_RUNTIME.into()) && text("/nodeRegistration/criSocket").is_empty() {
        return Err(SEVERAL_RUNTIMES.to_owned());
    }
    if control_plane && machine.unpacked("kubeadm") != Some(world.cluster.version) {
        return Err("[ERROR KubernetesVersion]: kubeadm is of another version".to_owned());
    }
    let mut newcomer = world.newcomer(node, control_plane);
    if let Some(path) = configuration.pointer("/caCertPath").and_then(Value::as_str) {
        newcomer.authority = path.into();
    }
    let refusal = newcomer.refusal(|path| !machine.disk.below(path.into()).is_empty());
    refusal.map_or_else(|| Ok(newcomer.join()), Err)
}
