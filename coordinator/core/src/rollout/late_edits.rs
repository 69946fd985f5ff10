//! Detects late edits: settings that an operator changes after the rollout has started, but before
//! the node is upgraded.
//!
//! During planning, the gate `drift` refuses an upgrade that would overwrite an operator's
//! settings, and the plan lists these settings. Late edits happen after this check. To detect them,
//! the coordinator records the state of each file that the upgrade will rewrite. It does this when
//! the rollout starts.

use std::sync::Arc;

use liftlock_proto::plan::{PlannedNode, Role};
use liftlock_proto::strategy::Part;

use super::Rollout;
use crate::cluster::ClusterReport;
use crate::cluster::edits::{RewrittenFile, RewrittenFiles, plain};

/// From this Kubernetes minor version on, kubeadm updates `CoreDNS` and kube-proxy when it upgrades
/// the last control plane. Earlier versions update them when the first control plane is upgraded.
const ADDONS_LAST: u16 = 28;

impl Rollout {
    /// Records the current state of the files that kubeadm overwrites, so that later edits can be
    /// detected.
    ///
    /// `earlier` is the rollout of the previous stop, if any. Edits made during that rollout still
    /// count as late edits, because no plan has warned the operator that they would be overwritten.
    #[must_use]
    pub fn with_file_baseline(self, report: &ClusterReport, earlier: Option<&Self>) -> Self {
        let known = |planned: &PlannedNode| {
            if self.plan.policy.kind.is_maintenance()
                || !matches!(planned.part(), Part::Raise | Part::UpgradeEtcd)
            {
                return None;
            }
            let mut files = report.agent(&planned.name)?.findings.rewritten.clone();
            if let Some(before) = earlier.and_then(|earlier| earlier.known_files.get(&planned.name)) {
                for (path, file) in &mut files {
                    let before = before.get(path);
                    if !file.lost_since(before).is_empty() {
                        let lost = before.map_or_default(|before| before.lost.clone());
                        *file = RewrittenFile { sha256: String::new(), lost };
                    }
                }
            }
            (!files.is_empty()).then(|| (planned.name.clone(), files))
        };
        let known_files = Arc::new(self.plan.nodes.iter().filter_map(known).collect());
        Self { known_files, ..self }
    }

    /// Lists the settings that an operator has changed since the rollout started and that the
    /// node's upgrade would overwrite. Each entry names the setting and its file: `--controllers=*
    /// in /etc/kubernetes/manifests/…`.
    pub fn late_edits(&self, planned: &PlannedNode, report: &ClusterReport) -> Vec<String> {
        let Some(known) = self.known_files.get(&planned.name) else { return Vec::new() };
        let none = RewrittenFiles::new();
        let present = report.agent(&planned.name).map_or(&none, |agent| &agent.findings.rewritten);
        let rewritten = present.iter().filter(|(path, _)| self.rewrites(planned, path));
        let lost = rewritten.flat_map(|(path, file)| {
            let settings = file.lost_since(known.get(path)).into_iter();
            settings.map(move |setting| match setting.split_once('=') {
                Some((name, value)) => format!("{name}={} in {path}", plain(value)),
                None => format!("{setting} in {path}"),
            })
        });
        lost.collect()
    }

    /// Whether the upgrade of this node overwrites this file or object.
    fn rewrites(&self, planned: &PlannedNode, path: &str) -> bool {
        match planned.part() {
            Part::Raise if path.starts_with('/') => true,
            Part::Raise => match planned.role {
                Role::FirstControlPlane => true,
                Role::ControlPlane => self.plan.to_version.minor >= ADDONS_LAST,
                Role::Worker => false,
            },
            Part::UpgradeEtcd => path.starts_with("/etc/kubernetes/manifests/"),
            Part::Join | Part::Empty | Part::Leave | Part::End => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use liftlock_proto::plan::{Plan, Policy};

    use super::*;
    use crate::fixtures::{after, cluster_at, name, plan, planned, ready, version};
    use crate::plan::sequence::under_lease;
    use crate::rollout::Event;

    const MANIFEST: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
    const KUBELET: &str = "/var/lib/kubelet/config.yaml";
    const KUBE_PROXY: &str = "DaemonSet kube-system/kube-proxy";

    /// Changes what a node's agent reports about a file or an object.
    fn edited(report: &mut ClusterReport, node: &str, path: &str, sha256: &str, lost: &[&str]) {
        let lost = lost.iter().map(|setting| (*setting).to_owned()).collect();
        let file = RewrittenFile { sha256: sha256.to_owned(), lost };
        report.agent_mut(node).findings.rewritten.insert(path.to_owned(), file);
    }

    /// A cluster in which the upgrade would overwrite one setting on cp3.
    fn cluster() -> ClusterReport {
        let mut report = cluster_at(30);
        for node in ["cp1", "cp3"] {
            edited(&mut report, node, KUBE_PROXY, "", &[]);
        }
        edited(&mut report, "cp3", MANIFEST, "a", &["--controllers=*"]);
        edited(&mut report, "w1", KUBELET, "a", &[]);
        report
    }

    fn upgrade(minor: u16) -> Plan {
        let roles = [("cp1", Role::FirstControlPlane), ("cp3", Role::ControlPlane), ("w1", Role::Worker)];
        let to_version = version(minor);
        let steps = |role| under_lease(role, to_version, &Policy::default(), None);
        let nodes = roles.map(|(node, role)| planned(node, role, steps(role))).into();
        Plan { to_version, ..plan(nodes) }
    }

    fn late(rollout: &Rollout, report: &ClusterReport, node: &str) -> Vec<String> {
        let (planned, _) = rollout.node(&name(node)).unwrap();
        rollout.late_edits(planned, report)
    }

    // Invariant: HOLD-7
    #[test]
    fn rollout_reports_a_newly_added_setting_if_the_upgrade_would_overwrite_it() {
        let mut report = cluster();
        let rollout = ready(upgrade(31)).with_file_baseline(&report, None);
        assert_eq!(late(&rollout, &report, "cp3"), [""; 0], "the operator knows this setting");
        edited(&mut report, "cp3", MANIFEST, "b", &["--controllers=*"]);
        assert_eq!(late(&rollout, &report, "cp3"), [""; 0], "the upgrade keeps the other settings");
        edited(&mut report, "cp3", MANIFEST, "c", &["--controllers=*", "--authorization-mode=Node"]);
        assert_eq!(late(&rollout, &report, "cp3"), [format!("--authorization-mode=Node in {MANIFEST}")]);
        assert_eq!(late(&rollout, &report, "w1"), [""; 0]);
        let accepted = after(&rollout, &[Event::LossAccepted { node: name("cp3") }]);
        assert_eq!(late(&accepted, &report, "cp3"), [""; 0]);
    }

    #[test]
    fn file_counts_as_edited_only_if_its_checksum_has_changed() {
        let mut report = cluster();
        let rollout = ready(upgrade(31)).with_file_baseline(&report, None);
        edited(&mut report, "w1", KUBELET, "a", &["maxPods=110"]);
        assert_eq!(late(&rollout, &report, "w1"), [""; 0], "the file is the same");
        edited(&mut report, "w1", KUBELET, "b", &["maxPods=250"]);
        assert_eq!(late(&rollout, &report, "w1"), [format!("maxPods=250 in {KUBELET}")]);
    }

    #[test]
    fn editing_kube_proxy_mid_rollout_blocks_only_nodes_whose_upgrade_would_undo_the_edit() {
        for (minor, blocked) in [(27, ["cp1"].as_slice()), (31, &["cp1", "cp3"])] {
            let mut report = cluster();
            let rollout = ready(upgrade(minor)).with_file_baseline(&report, None);
            for node in ["cp1", "cp3", "w1"] {
                edited(&mut report, node, KUBE_PROXY, "", &["env[HTTPS_PROXY]=http://proxy:3128"]);
            }
            let mut found = vec!["cp1", "cp3", "w1"];
            found.retain(|node| !late(&rollout, &report, node).is_empty());
            assert_eq!(found, blocked, "1.{minor}");
        }
    }

    #[test]
    fn manifest_edited_during_one_rollout_is_still_reported_in_the_next_rollout() {
        let mut report = cluster();
        let first = ready(upgrade(31)).with_file_baseline(&report, None);
        edited(&mut report, "cp3", MANIFEST, "b", &["--controllers=*", "--v=4"]);
        edited(&mut report, "w1", KUBELET, "a", &["maxPods=110"]);
        let second = ready(upgrade(32)).with_file_baseline(&report, Some(&first));
        assert_eq!(late(&second, &report, "cp3"), [format!("--v=4 in {MANIFEST}")]);
        assert_eq!(late(&second, &report, "w1"), [""; 0], "nobody has changed the file");
    }

    #[test]
    fn file_is_not_reported_as_edited_if_its_initial_state_is_unknown() {
        let mut report = cluster_at(30);
        let rollout = ready(upgrade(31)).with_file_baseline(&report, None);
        edited(&mut report, "cp3", MANIFEST, "a", &["--v=4"]);
        assert_eq!(late(&rollout, &report, "cp3"), [""; 0]);
    }
}
