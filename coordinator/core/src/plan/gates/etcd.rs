//! Gates for etcd: its members, their versions, and the size of its database.

use std::collections::BTreeSet;

use liftlock_proto::etcd_release::EtcdRelease;

use super::Occasion::{Check, Maintenance, Renewal, Replacement, Undo, Upgrade};
use super::{Acceptable, Finding, Gate, GateCheck, Needs, When};
use crate::cluster::{ControlPlaneReport, Etcd};
use crate::lists::{listed, listed_if_any};
use crate::plan::etcd_minors::{members_too_old_for, pin_that_breaks};
use crate::plan::external_etcd::{self, has_external_etcd, query_error};
use crate::plan::sequence;

/// The gate `etcd-space` is closed if etcd's database uses more than this percentage of its quota.
/// Such a database may become full during the upgrade.
const FULL_PERCENT: u64 = 80;

/// The `etcdctl` arguments for defragmenting all members, one at a time. The default time limit of
/// 5 s is too short for a large database.
const DEFRAGMENT: &str = "defrag --cluster --command-timeout=5m";

/// Refuses an external etcd that is not healthy, or that the agents cannot read. An operator who accepts
/// this gate looks after that etcd: the plan then neither checks it nor backs it up.
pub(in crate::plan) static EXTERNAL: Gate = Gate {
    name: external_etcd::GATE,
    about: "an external etcd is healthy, and the control planes can back it up",
    occasions: &[Upgrade, Undo, Maintenance, Renewal, Replacement],
    acceptable: Acceptable::Always,
    when: When::Between,
    check: GateCheck::Plan(|situation, policy| {
        let problem = match external_etcd::state(situation) {
            None => None,
            // Maintenance changes no data, so a note of the plan is enough.
            Some(Err(_)) if policy.kind.is_maintenance() => None,
            Some(Err(why)) => {
                Some(format!("Liftlock cannot check or back up the external etcd. Cause: {why}"))
            }
            Some(Ok(etcd)) => external_problem(etcd),
        };
        let advice = "Note: If you accept this, Liftlock neither checks this etcd nor backs it up. Take a \
                      snapshot yourself first";
        Vec::from_iter(problem.map(|problem| Finding::closed(format!("{problem}. {advice}"))))
    }),
};

fn external_problem(etcd: &Etcd) -> Option<String> {
    let silent = etcd.members.iter().filter(|member| member.version.is_empty()).map(|member| &member.name);
    let silent = listed_if_any(silent)
        .map(|silent| format!("some members of the external etcd do not answer: {silent}"));
    silent
        .or_else(|| Some(format!("the external etcd has raised an alarm ({})", listed_if_any(&etcd.alarms)?)))
}

/// Refuses an upgrade while an etcd member is not healthy. The upgrade restarts the members one at
/// a time. While a member is down, the others must keep the quorum.
pub(in crate::plan) static QUORUM: Gate = Gate {
    name: "quorum",
    about: "every etcd member is healthy",
    occasions: &[Upgrade, Undo, Maintenance, Renewal, Replacement],
    acceptable: Acceptable::Never,
    when: When::Between,
    check: GateCheck::Once(|_, cluster| {
        if let Some(why) = query_error(cluster) {
            return Some(Finding::unknown("whether every etcd member is healthy", why));
        }
        let ControlPlaneReport { etcd_members: members, etcd_healthy_members: healthy, .. } = *cluster;
        (healthy < members).then(|| {
            let known = cluster.findings.etcd.iter().flat_map(|etcd| &etcd.members);
            let silent = known.filter(|member| member.version.is_empty()).map(|member| &member.name);
            let silent = listed_if_any(silent).map(|silent| format!(" (no answer from {silent})"));
            Finding::closed(format!(
                "only {healthy} of {members} etcd members are healthy{}. Note: All members must be healthy, \
                 because the upgrade restarts each of them. Hint: See etcd's log in \
                 /var/log/pods/kube-system_etcd-… on each control plane",
                silent.unwrap_or_default()
            ))
        })
    }),
};

/// Refuses an upgrade while an etcd member is a learner. A learner has no vote, so it does not help
/// to keep the quorum while another member is stopped. kubeadm also waits until every learner has a
/// vote.
pub(super) static LEARNER: Gate = Gate {
    name: "etcd-learner",
    about: "every etcd member has a vote",
    occasions: &[Upgrade, Undo],
    acceptable: Acceptable::IfUnknown,
    when: When::Before,
    check: GateCheck::Once(|_, cluster| {
        check(cluster, "whether every etcd member has a vote", |etcd| {
            let learners = etcd.members.iter().filter(|member| member.learner);
            let learners = listed_if_any(learners.map(|member| &member.name))?;
            Some(format!(
                "some etcd members are learners and have no vote: {learners}. Hint: Promote each learner \
                 with `etcdctl member promote ID`. Hint: Or remove it with `etcdctl member remove ID`. \
                 Note: `etcdctl member list` shows the ID. Note: To run etcdctl, use `{}`",
                etcd.etcdctl()
            ))
        })
    }),
};

/// Refuses an upgrade while etcd has an alarm. With the alarm NOSPACE, etcd accepts no writes. With
/// the alarm CORRUPT, its data is damaged, and nobody should write to it.
pub(in crate::plan) static ALARM: Gate = Gate {
    name: "etcd-alarm",
    about: "etcd has raised no alarm",
    occasions: &[Upgrade, Undo, Maintenance, Renewal, Replacement],
    acceptable: Acceptable::IfUnknown,
    when: When::Between,
    check: GateCheck::Once(|_, cluster| check(cluster, "whether etcd has raised an alarm", etcd_alarm)),
};

/// Describes the alarms that etcd has raised, and what to do; `None` if there are no alarms.
pub(in crate::plan) fn etcd_alarm(etcd: &Etcd) -> Option<String> {
    let alarms = listed_if_any(&etcd.alarms)?;
    let is_raised = |kind: &str| etcd.alarms.iter().any(|alarm| alarm.starts_with(kind));
    let mut parts = vec![format!("etcd has raised an alarm ({alarms})")];
    if is_raised("CORRUPT") {
        parts.push(
            "Hint: Replace the corrupt member. `liftlock etcd restore --node NODE` prints the instructions"
                .to_owned(),
        );
    }
    if is_raised("NOSPACE") {
        parts.push(format!(
            "Hint: To free space, first get the current revision with `etcdctl endpoint status --cluster \
             --write-out=fields`. Then run `etcdctl compact REVISION`, `etcdctl {DEFRAGMENT}` and `etcdctl \
             alarm disarm`, in this order. Note: To run etcdctl, use `{}`",
            etcd.etcdctl()
        ));
    }
    Some(parts.join(". "))
}

/// Refuses an upgrade unless all of these conditions are true:
///
/// - The etcd members run at most two different versions, which are at most one minor version
///   apart.
/// - Every member is new enough to be upgraded to the etcd release that comes with the target
///   Kubernetes version.
/// - If the operator has pinned an etcd version, the new kubeadm can start that version.
pub(in crate::plan) static VERSION: Gate = Gate {
    name: "etcd-version",
    about: "every etcd member can be upgraded to the etcd version that the target version needs",
    occasions: &[Upgrade],
    acceptable: Acceptable::IfUnknown,
    when: When::Before,
    check: GateCheck::Cluster(|situation, cluster| {
        let target = situation.target;
        let versions = check(cluster, "which versions etcd's members run", too_many_versions);
        let pin = pin_that_breaks(cluster, target).map(Finding::closed);
        // Skip this check for the later stops of a path. If etcd is too old for one of these stops,
        // the path gets an extra stop that upgrades etcd first.
        let early = members_too_old_for(cluster, target).filter(|_| !situation.is_predicted()).map(
            |(minor, too_old)| {
                let too_old = too_old.into_iter().map(|member| match member.version.as_str() {
                    "" => format!("{} (unknown version)", member.name),
                    version => format!("{} ({version})", member.name),
                });
                Finding::closed(format!(
                    "the upgrade to Kubernetes {} installs etcd {}, but these members are too old to be \
                     upgraded directly: {}. Note: Every member must first run etcd {} or later. Otherwise, \
                     {}. Hint: Make a new plan with `liftlock plan {target}`. The new plan upgrades etcd to \
                     {} first",
                    target.minor_name(),
                    minor.name(),
                    listed(too_old),
                    minor.wants,
                    minor.otherwise,
                    situation.catalogue().etcd_before(minor)
                ))
            },
        );
        [versions, pin, early].into_iter().flatten().collect()
    }),
};

/// Refuses an upgrade if the database of an etcd member is almost full. When it is full, etcd
/// accepts no more writes, and neither does the API server.
pub(super) static SPACE: Gate = Gate {
    name: "etcd-space",
    about: "etcd's database uses at most 80 % of its quota",
    occasions: &[Upgrade, Undo],
    acceptable: Acceptable::Always,
    when: When::Before,
    check: GateCheck::Once(|_, cluster| {
        check(cluster, "how full etcd's database is", |etcd| {
            let limit = etcd.quota_bytes / 100 * FULL_PERCENT;
            let full = etcd.members.iter().filter(|member| etcd.quota_bytes > 0 && member.db_bytes > limit);
            let full = full.map(|member| format!("{} ({} MiB)", member.name, member.db_bytes >> 20));
            Some(format!(
                "etcd's database uses more than {FULL_PERCENT} % of its quota ({} MiB) on these members: \
                 {}. Note: When the database is full, etcd accepts no more writes. Hint: Defragment the \
                 database with `{} {DEFRAGMENT}`. Note: Defragmentation may slow down the Kubernetes API",
                etcd.quota_bytes >> 20,
                listed_if_any(full)?,
                etcd.etcdctl()
            ))
        })
    }),
};

/// Refuses an upgrade that would make the Kubernetes API unavailable. This happens if etcd has only
/// one or two members, because etcd then loses its quorum whenever a member restarts. It also
/// happens if the cluster has an external etcd and only one control plane: etcd keeps running, but
/// the only API server restarts.
pub(super) static API_OUTAGE: Gate = Gate {
    name: sequence::API_OUTAGE,
    about: "the API stays available while a control plane is upgraded",
    occasions: &[Upgrade, Undo, Maintenance, Renewal, Replacement, Check(Needs::NodesAndConfiguration)],
    acceptable: Acceptable::Always,
    when: When::Before,
    check: GateCheck::Once(|situation, cluster| {
        // Skip this check if the plan upgrades no control plane. No etcd member or API server
        // restarts in that case.
        situation.to_raise().find(|node| node.control_plane())?;
        match cluster.etcd_members {
            0 if has_external_etcd(cluster) && situation.control_planes().count() == 1 => {
                Some(Finding::closed(
                    "the cluster has 1 control plane, so the Kubernetes API will be unavailable while the \
                     upgrade restarts the API server",
                ))
            }
            1 => Some(Finding::closed(
                "etcd has 1 member, so the Kubernetes API will be unavailable while the upgrade restarts \
                 this member",
            )),
            2 => Some(Finding::closed(
                "the Kubernetes API will be unavailable while the upgrade restarts an etcd member. \
                 Cause: etcd has only 2 members, so it loses its quorum whenever one stops. Note: If a \
                 member does not start again, the API stays unavailable. Hint: Add a third control plane",
            )),
            _ => None,
        }
    }),
};

/// Checks the state of the etcd members. The closure `problem` describes what is wrong, if
/// anything. If the state is unknown, the finding says that `what` could not be checked.
///
/// Returns `None` for an external etcd, which the gate `external-etcd` checks.
fn check(
    cluster: &ControlPlaneReport,
    what: &str,
    problem: impl FnOnce(&Etcd) -> Option<String>,
) -> Option<Finding> {
    if has_external_etcd(cluster) { None } else { Finding::of(what, &cluster.findings.etcd, problem) }
}

fn too_many_versions(etcd: &Etcd) -> Option<String> {
    let versions = etcd.members.iter().map(|member| member.version.as_str());
    let versions: BTreeSet<&str> = versions.filter(|version| !version.is_empty()).collect();
    let releases = versions.iter().filter_map(|version| version.parse::<EtcdRelease>().ok());
    let minors: BTreeSet<(u16, u16)> = releases.map(|release| (release.major, release.minor)).collect();
    let apart = match (minors.first(), minors.last()) {
        (Some(oldest), Some(newest)) => oldest.0 != newest.0 || newest.1 - oldest.1 > 1,
        _ => false,
    };
    (versions.len() > 2 || apart).then(|| {
        format!(
            "the versions of etcd's members differ too much ({}). Note: {}. Hint: Upgrade all members to \
             the same version first",
            listed(versions),
            if apart {
                "The members must be at most one minor version apart"
            } else {
                "Liftlock allows at most two different versions"
            }
        )
    })
}
