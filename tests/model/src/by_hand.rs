//! What a person does on the simulated machines, without an agent.

use liftlock_proto::version::KubernetesVersion;

use super::children::{finish, script};
use super::machine::{Package, Unit};
use super::world::World;

/// The unit in which a person's commands run.
const SHELL: &str = "shell";

impl World {
    /// Runs a command such as `kubeadm upgrade node` to its end, and returns whether it has succeeded.
    /// Time passes meanwhile. No fault strikes it, and [`Self::changes`] does not list its work.
    pub fn run_by_hand(&mut self, node: &str, command: &str) -> bool {
        let argv = command.split(' ').map(str::to_owned).collect();
        let Ok(ops) = script(self, node, &argv) else { return false };
        let unit = Unit { argv, ops: ops.into(), moved: Vec::new(), failure: None };
        self.change(node, |machine| machine.units.insert(SHELL.to_owned(), unit));
        finish(self, node);
        let ended = self.change(node, |machine| {
            machine.page_cache.sync_all();
            machine.units.remove(SHELL)
        });
        ended.flatten().is_some_and(|unit| unit.failure.is_none())
    }

    /// Installs a package of Kubernetes, and holds it.
    pub fn install_by_hand(&mut self, node: &str, package: &str, version: KubernetesVersion) {
        self.change(node, |machine| {
            machine.torn_packages.remove(package);
            machine.packages.insert(package.to_owned(), Package::held(version))
        });
    }

    /// `kubectl cordon`, or `kubectl uncordon`. The field then has another manager than Liftlock.
    pub fn cordon_by_hand(&mut self, node: &str, unschedulable: bool) {
        if let Some(node) = self.cluster.nodes.get_mut(node) {
            (node.unschedulable, node.cordoned_by) = (unschedulable, None);
        }
        self.place_pods();
    }

    /// `kubectl delete node`, and `etcdctl member remove` for a control plane.
    pub fn remove_by_hand(&mut self, node: &str) {
        self.cluster.nodes.remove(node);
        self.cluster.pods.retain(|_, pod| pod.node.as_deref() != Some(node));
        self.cluster.etcd_members.retain(|member| member != node);
    }
}
