//! Checks that a plan has changed nothing on this node. If this is certain, a rollback has nothing
//! to undo and needs no journal.
//!
//! For example, if the disk was full when a lease arrived, the agent could not write the journal,
//! so it started no step. But a missing journal alone proves nothing, because the journal may have
//! been lost. So the agent also looks for traces of an upgrade on the node: first for a backup,
//! then for the new kubeadm and kubelet.

use liftlock_agent_engine::journal::Header;
use liftlock_agent_engine::recovery::Journals;
use liftlock_agent_host::{Host, HostResult};
use liftlock_proto::step::Step;

/// Returns true only if it is certain that the plan of this lease has changed nothing on this node.
pub(super) async fn is_unchanged(host: &Host, journals: &Journals, lease: &Header) -> bool {
    // If the agent cannot list its journals, assume that the node has changed. The error is not
    // lost: the agent hits it again when it tries to start the lease, and reports it then.
    if journals.has_any_of(&lease.plan).unwrap_or(true) {
        return false;
    }
    is_as_before(host, lease).await.unwrap_or_else(|error| {
        tracing::warn!(plan = %lease.plan, %error, "cannot find out whether the plan has changed this node");
        false
    })
}

/// Returns true if this plan has clearly not changed the node. Two conditions must hold: the node
/// has no backup from this plan, and its kubeadm and kubelet are older than the versions that the
/// plan installs. Returns false if the plan installs neither program, because the installed
/// versions then prove nothing.
async fn is_as_before(host: &Host, lease: &Header) -> HostResult<bool> {
    // Look for a backup whose name contains the plan's ID. This also finds a backup whose removal
    // has started, because its name still contains the ID.
    let names = host.files.list(&host.layout.backups()).await?;
    if names.iter().any(|name| name.contains(lease.plan.as_str())) {
        return Ok(false);
    }
    let mut is_older = false;
    for step in &lease.steps {
        let (program, version) = match step {
            Step::InstallKubeadm { version } => ("kubeadm", version),
            Step::InstallKubelet { version } => ("kubelet", version),
            _ => continue,
        };
        if host.packages.binary_version(program).await? >= *version {
            return Ok(false);
        }
        is_older = true;
    }
    Ok(is_older)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use liftlock_agent_engine::journal::JournalError;
    use liftlock_agent_host::HALF_REMOVED;
    use liftlock_model::memory_disk::MemoryDisk;
    use liftlock_model::{Machine, Shape, Twin};
    use liftlock_proto::name::{FencingToken, NodeName};
    use liftlock_proto::plan::Purpose;
    use liftlock_proto::version::KubernetesVersion;

    use super::*;

    /// A node that runs v1.30.4. The node's disk was full when its agent received the lease for the
    /// upgrade to v1.31.2.
    struct Node {
        twin: Twin,
        journals: Journals,
        lease: Header,
    }

    impl Node {
        fn new() -> Self {
            let (from, version) = (KubernetesVersion::new(1, 30, 4), KubernetesVersion::new(1, 31, 2));
            let shape = Shape { control_planes: 1, workers: 0, version: from, offered: version };
            let (name, plan): (NodeName, _) = ("cp1".parse().unwrap(), "p-0123456789ab".parse().unwrap());
            let steps = vec![Step::InstallKubeadm { version }, Step::InstallKubelet { version }];
            let (hash, token) = ("0123456789ab".to_owned(), FencingToken(7));
            let lease = Header::new(name.clone(), plan, hash, token, Purpose::Raise, steps);
            let disk = MemoryDisk::default();
            let journals = Journals::new(Arc::new(disk.clone()), "/journal".into(), name).unwrap();
            disk.limit(Some(0));
            assert!(matches!(journals.begin(lease.clone()), Err(JournalError::NoRoom { .. })));
            disk.limit(None);
            Self { twin: Twin::new(shape), journals, lease }
        }

        /// Creates a test node, and applies `change` to its simulated machine.
        fn after(change: impl FnOnce(&mut Machine)) -> Self {
            let node = Self::new();
            node.twin.world().change("cp1", change).unwrap();
            node
        }

        fn is_unchanged(&self) -> bool {
            let host = self.twin.host("cp1");
            self.twin.drive(is_unchanged(&host, &self.journals, &self.lease)).done().unwrap()
        }
    }

    /// A journal can be missing because the disk was too full to write it. In that case the lease
    /// has changed nothing on the node.
    #[test]
    fn node_counts_as_unchanged_if_it_has_no_journal_and_no_other_sign_of_an_upgrade() {
        assert!(Node::new().is_unchanged());
    }

    /// A node counts as changed by the plan if it has a backup, or a new version of kubeadm or the
    /// kubelet.
    // Invariant: BACK-2
    #[test]
    fn node_with_a_backup_counts_as_changed_even_without_a_journal() {
        let backup = "liftlock-p-0123456789ab-cp1-20261121T150007Z";
        for name in [backup.to_owned(), format!(".{backup}{HALF_REMOVED}")] {
            let folder = format!("/etc/kubernetes/tmp/{name}");
            let node = Node::after(|machine| machine.disk.make_folder(folder.as_str().into(), 0o700));
            assert!(!node.is_unchanged(), "{name}");
        }
        for program in ["kubeadm", "kubelet"] {
            for version in ["1.31.2-1.1", "1.31.3-1.1"] {
                let node = Node::after(|machine| {
                    version.clone_into(&mut machine.packages.get_mut(program).unwrap().version);
                });
                assert!(!node.is_unchanged(), "{program} {version}");
            }
            let node = Node::after(|machine| drop(machine.packages.remove(program)));
            assert!(!node.is_unchanged(), "the version of {program} is unknown");
        }
    }

    /// Also tests a lease that installs neither kubeadm nor the kubelet. Their versions then cannot
    /// prove that the node is unchanged, so it counts as changed even without a journal.
    // Invariant: BACK-2
    #[test]
    fn node_with_a_journal_counts_as_changed() {
        let node = Node::new();
        assert!(node.journals.begin(node.lease.clone()).is_ok());
        assert!(!node.is_unchanged());
        let mut node = Node::new();
        node.lease.steps = vec![Step::RestoreSchedulability {}];
        assert!(!node.is_unchanged());
    }
}
