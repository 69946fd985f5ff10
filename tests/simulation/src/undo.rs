//! The versions, steps and invariants of a simulated undo.

use liftlock_core::plan::undo::Stage;
use liftlock_model::rules::addons::{self, ADDONS};
use liftlock_model::rules::release::Release;
use liftlock_model::{Machine, World};
use liftlock_proto::version::KubernetesVersion;

/// The version before the upgrade and after the undo. The way back to it has all of [`STEPS`].
pub(super) const EARLIER: KubernetesVersion = KubernetesVersion::new(1, 33, 4);
/// The target of the upgrade that is undone.
pub(super) const LATER: KubernetesVersion = KubernetesVersion::new(1, 34, 3);

/// The steps that only an undo has.
pub const STEPS: [&str; 5] = [
    "restore-cri-socket",
    "downgrade-kube-proxy",
    "kubeadm-downgrade",
    "downgrade-coredns",
    "downgrade-etcd",
];

/// Names a running kubelet that is newer than a running API server.
pub(super) fn skew(world: &World) -> Option<String> {
    let api_server = |machine: &Machine| -> Option<KubernetesVersion> {
        machine.containers.get("kube-apiserver")?.image.rsplit(':').next()?.parse().ok()
    };
    let oldest = world.machines().filter_map(api_server).min()?;
    world.cluster.nodes.keys().find_map(|node| {
        let kubelet = world.machine(node)?.kubelet?.version;
        (kubelet > oldest)
            .then(|| format!("{node} runs the kubelet {kubelet}, and an API server is {oldest}"))
    })
}

/// The version of a control plane's package or component, except etcd, after `stage`.
pub(super) fn version_after(stage: Stage, program: &str) -> KubernetesVersion {
    if stage == Stage::Kubelets && !["kubelet", "kubectl"].contains(&program) { LATER } else { EARLIER }
}

/// What a complete undo has failed to take back, of etcd, the add-ons and the cluster's settings.
pub(super) fn leftovers(world: &World) -> Vec<String> {
    let etcd = world.machines().filter_map(|machine| Some(&machine.containers.get("etcd")?.image));
    let mut left: Vec<String> = etcd.filter(|image| !image.contains(":3.5.")).cloned().collect();
    let lack_socket = world.cluster.nodes.iter().filter(|(_, node)| node.cri_socket.is_none());
    left.extend(lack_socket.map(|(name, _)| format!("{name} without the runtime's socket")));
    left.extend((world.cluster.version != EARLIER).then(|| "kubeadm-config".to_owned()));
    let release = Release(EARLIER);
    for addon in ADDONS {
        let image = world.cluster.stored.get(&addons::workload(addon)).and_then(addons::image);
        if image != Some(&release.image(addon, release.registry())) {
            left.push(format!("{addon} with {image:?}"));
        }
    }
    left
}

#[cfg(test)]
mod tests {
    use liftlock_model::{Shape, Twin};

    use super::*;

    #[test]
    fn kubelet_that_is_newer_than_an_api_server_is_a_violation() {
        let twin = Twin::new(Shape { control_planes: 1, workers: 1, version: EARLIER, offered: LATER });
        let mut world = twin.world();
        assert_eq!(skew(&world), None);
        world.change("w1", |machine| machine.kubelet.as_mut().unwrap().version = LATER);
        assert_eq!(skew(&world).unwrap(), "w1 runs the kubelet v1.34.3, and an API server is v1.33.4");
    }
}
