//! The running programs obey the version skew policy of Kubernetes.

use liftlock_model::{Machine, World};
use liftlock_proto::version::KubernetesVersion;

use crate::violation::{Invariant, Violation};

/// The version of a component that runs on this machine.
pub(crate) fn running(machine: &Machine, component: &str) -> Option<KubernetesVersion> {
    machine.containers.get(component)?.image.rsplit(':').next()?.parse().ok()
}

/// The versions of the running API servers.
pub(crate) fn api_servers(world: &World) -> impl Iterator<Item = KubernetesVersion> {
    world.machines().filter_map(|machine| running(machine, "kube-apiserver"))
}

/// Fails if a program's minor is too new or too old for an API server that it may use. The programs
/// of a control plane use only the server of their own node.
pub(crate) fn check(world: &World) -> Result<(), Violation> {
    let servers: Vec<_> = api_servers(world).collect();
    let fits = |node: &str,
                program: &str,
                version: Option<KubernetesVersion>,
                servers: &[KubernetesVersion],
                behind: std::ops::RangeInclusive<i32>| {
        let Some(version) = version else { return Ok(()) };
        let unfit = servers
            .iter()
            .find(|server| !behind.contains(&(i32::from(server.minor) - i32::from(version.minor))));
        unfit.map_or(Ok(()), |server| {
            Err(Invariant::Skew
                .broken(format!("{node} runs {program} {version}, and an API server is {server}")))
        })
    };
    for (node, machine) in world.cluster.nodes.keys().filter_map(|node| Some((node, world.machine(node)?))) {
        let own = running(machine, "kube-apiserver");
        fits(node, "kube-apiserver", own, &servers, -1..=1)?;
        let used = if node.starts_with("cp") { own.as_slice() } else { &servers };
        fits(node, "kubelet", machine.kubelet.map(|kubelet| kubelet.version), used, 0..=3)?;
        for component in ["kube-controller-manager", "kube-scheduler"] {
            fits(node, component, running(machine, component), own.as_slice(), 0..=1)?;
        }
    }
    Ok(())
}
