//! Checks that etcd can keep working without this node's member.

use std::collections::BTreeSet;
use std::time::Duration;

use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{EtcdMember, EtcdStatus};
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::etcd::etcdctl;
use liftlock_proto::message;

use crate::components::static_pods;
use crate::progress::earlier_steps::EXTERNAL_ETCD_SNAPSHOT;

#[derive(Clone, Copy)]
pub(crate) struct Quorum {
    pub(crate) allow_api_outage: bool,
}

/// How long the gate waits for unavailable etcd members to return. Some members return without
/// help. For example, the upgrade may just have restarted the previous node's member, or a machine
/// may be booting after a power cut.
const OPENS_WITHIN: Duration = Duration::from_mins(5);

pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(3);

impl Quorum {
    /// Returns `Ok` if the gate is open. Returns [`StepFailure::Refused`] if only an operator can
    /// open the gate. Any other error means that the gate may still open by itself, for example
    /// once the previous node's etcd member has restarted.
    pub(crate) async fn check_once(self, cx: &Context, backup: Option<&Backup>) -> Result<(), StepFailure> {
        if !static_pods::etcd_is_local(cx, backup).await? {
            // kubeadm does not touch an external etcd, but a reboot stops a member that runs on the node.
            return if EXTERNAL_ETCD_SNAPSHOT.has_started(cx) { check_external(cx).await } else { Ok(()) };
        }
        let (members, alarms) = (cx.host.etcd.members().await?, cx.host.etcd.alarms().await?);
        self.judge(&members, &alarms, &etcdctl::command(&cx.host, cx.node.as_str()).await)
    }

    /// Waits until the gate for etcd's quorum opens. Fails at once if the gate cannot open without
    /// an operator's help.
    pub(crate) async fn wait(self, cx: &Context, backup: Option<&Backup>) -> Result<(), StepFailure> {
        wait_until(cx, "this node's etcd member can be stopped safely", || self.check_once(cx, backup)).await
    }

    /// Decides from etcd's answers whether the gate is open. The etcd members may differ by one
    /// minor version, as they do during an etcd upgrade. `etcdctl` is the command that error
    /// messages suggest to operators.
    fn judge(self, members: &[EtcdMember], alarms: &[String], etcdctl: &str) -> Result<(), StepFailure> {
        refuse_alarms(alarms, etcdctl)?;
        if let Some(learner) = members.iter().find(|member| member.learner) {
            return Err(StepFailure::Refused(format!(
                "the agent cannot continue while etcd member {0} is a learner (a member without a vote). \
                 Hint: To remove this member, run `{etcdctl} member remove {1:x}`. Hint: To give it a vote \
                 instead, run the same command with `member promote {1:x}`. Hint: After either command, run \
                 `liftlock retry` for the failed node",
                name(learner),
                learner.id
            )));
        }
        for member in members {
            if let Err(why) = healthy(member) {
                return Err(StepFailure::Unproven(format!(
                    "etcd member {} is not healthy. Cause: {why}. Hint: Read the member's log in \
                     /var/log/pods/kube-system_etcd-* on its node. Repair the member, then run `liftlock \
                     retry` for the failed node",
                    name(member)
                )));
            }
        }
        one_minor_apart(members)?;
        let quorum = members.len() / 2 + 1;
        if members.len() > quorum || (self.allow_api_outage && (1..=2).contains(&members.len())) {
            return Ok(());
        }
        Err(StepFailure::Refused(match members.len() {
            0 => format!(
                "etcd reports no members, so the agent cannot check the quorum. Hint: See `{etcdctl} member \
                 list`"
            ),
            n => format!(
                "etcd has {n} member{}, so it would lose its quorum of {quorum} while this node's member \
                 restarts. Note: The Kubernetes API would be down during that time. Hint: Add control \
                 planes until etcd has 3 members. Hint: Or run `liftlock abort` and apply a plan with \
                 `--accept api-outage`",
                if n == 1 { "" } else { "s" }
            ),
        }))
    }
}

/// Waits until an external etcd has only healthy members. Fails at once if it has an alarm.
pub(crate) async fn wait_for_external(cx: &Context) -> Result<(), StepFailure> {
    wait_until(cx, "the external etcd is healthy", || check_external(cx)).await
}

async fn check_external(cx: &Context) -> Result<(), StepFailure> {
    let (members, alarms) = (cx.host.etcd.members().await?, cx.host.etcd.alarms().await?);
    refuse_alarms(&alarms, &etcdctl::command(&cx.host, cx.node.as_str()).await)?;
    members.iter().try_for_each(|member| {
        healthy(member).map_err(|why| {
            StepFailure::Unproven(format!(
                "the member {} of the external etcd is not healthy. Cause: {why}. Hint: Repair the member, then \
                 run `liftlock retry {}`",
                name(member),
                cx.node
            ))
        })
    })
}

/// Repeats `check` until it passes or refuses, for at most [`OPENS_WITHIN`].
pub(crate) async fn wait_until<Check>(
    cx: &Context,
    goal: &str,
    check: impl Fn() -> Check,
) -> Result<(), StepFailure>
where
    Check: Future<Output = Result<(), StepFailure>>,
{
    let clock = &cx.host.clock;
    let deadline = clock.monotonic() + OPENS_WITHIN;
    let mut last_logged = String::new();
    loop {
        let why = match check().await {
            Err(failure @ StepFailure::Refused(_)) => return Err(failure),
            Err(failure) if clock.monotonic() < deadline => message::without_hints(&failure.to_string()),
            ended => return ended,
        };
        if why != last_logged {
            cx.reporter.line(cx.step, &format!("waiting up to 5 min until {goal}. Cause: {why}"));
            last_logged = why;
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

fn refuse_alarms(alarms: &[String], etcdctl: &str) -> Result<(), StepFailure> {
    if alarms.is_empty() {
        return Ok(());
    }
    Err(StepFailure::Refused(format!(
        "etcd has an active alarm ({}){}. Hint: When the alarm is gone, run `liftlock retry` for the failed node",
        alarms.join(", "),
        alarm_hints(alarms, etcdctl)
    )))
}

/// Whether etcd works only thanks to this node's member, although it is large enough to spare one.
/// Another member may have failed since the start of the lease.
pub(crate) async fn hangs_on_this_member(cx: &Context) -> bool {
    let members = cx.host.etcd.members().await.unwrap_or_default();
    let voters = members.iter().filter(|member| !member.learner);
    let (all, mut working) = (voters.clone().count(), voters.filter(|member| healthy(member).is_ok()));
    all > 2 && working.clone().count() == all / 2 + 1 && working.any(|member| member.local)
}

/// The hints on how to clear these alarms. The text is empty, or starts with a full stop.
fn alarm_hints(alarms: &[String], etcdctl: &str) -> String {
    let has = |kind: &str| alarms.iter().any(|alarm| alarm.contains(kind));
    let mut hints = if has("NOSPACE") {
        format!(
            ". Hint: To free space in etcd, first read the field `Revision` in the output of `{etcdctl} \
             endpoint status --cluster --write-out=fields`. Hint: Then run these etcdctl commands in order, \
             with the same connection options: `compact REVISION`, `defrag --cluster --command-timeout=5m`, \
             `alarm disarm`"
        )
    } else {
        String::new()
    };
    if has("CORRUPT") {
        hints.push_str(". Hint: `liftlock etcd restore --node NODE` shows how to replace the corrupt member");
    }
    hints
}

/// The member's name. A member that has not started yet has no name, so this returns its ID.
fn name(member: &EtcdMember) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() }
}

/// Returns `Ok` if the etcd member is healthy. Otherwise the error says what is wrong.
pub(crate) fn healthy(member: &EtcdMember) -> Result<(), String> {
    match &member.status {
        Err(why) => Err(why.clone()),
        Ok(EtcdStatus { errors, .. }) if !errors.is_empty() => Err(errors.join(", ")),
        Ok(EtcdStatus { leader: 0, .. }) => Err("the member reports no leader".to_owned()),
        Ok(_) => Ok(()),
    }
}

fn one_minor_apart(members: &[EtcdMember]) -> Result<(), StepFailure> {
    let versions: BTreeSet<(u32, u32, &str)> = members
        .iter()
        .filter_map(|member| {
            let version = &member.status.as_ref().ok()?.version;
            let mut numbers = version.split('.').map(|number| number.parse().unwrap_or_default());
            Some((numbers.next()?, numbers.next()?, version.as_str()))
        })
        .collect();
    let (Some(oldest), Some(newest)) = (versions.first(), versions.last()) else { return Ok(()) };
    if versions.len() <= 2 && oldest.0 == newest.0 && newest.1 - oldest.1 <= 1 {
        return Ok(());
    }
    let all: Vec<&str> = versions.iter().map(|(_, _, version)| *version).collect();
    Err(StepFailure::Refused(format!(
        "the versions of etcd's members differ too much: {}. Note: Liftlock allows at most two different \
         versions, and they must be at most one minor version apart. Hint: First upgrade all members to the \
         same version",
        all.join(", ")
    )))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn member(id: u64) -> EtcdMember {
        let status =
            EtcdStatus { version: "3.5.12".to_owned(), db_size: 4096, leader: 1, ..EtcdStatus::default() };
        EtcdMember {
            id,
            name: format!("cp{id}"),
            peer_urls: Vec::new(),
            learner: false,
            local: id == 1,
            status: Ok(status),
        }
    }

    /// The healthy members `cp1`, `cp2`, …
    pub(crate) fn members(n: u64) -> Vec<EtcdMember> {
        (1..=n).map(member).collect()
    }

    fn judge(members: &[EtcdMember], alarms: &[String], allow_api_outage: bool) -> Result<(), StepFailure> {
        Quorum { allow_api_outage }.judge(members, alarms, "etcdctl --endpoints=URL")
    }

    /// An etcd cluster with one or two members loses its quorum if one member stops. For such a
    /// cluster, the gate opens only if the operator accepts an API outage.
    // Invariant: ETCD-1
    #[test]
    fn quorum_gate_opens_if_etcd_can_tolerate_the_loss_of_a_member() {
        for (n, without, with) in [
            (0, false, false),
            (1, false, true),
            (2, false, true),
            (3, true, true),
            (4, true, true),
            (5, true, true),
            (7, true, true),
        ] {
            assert_eq!(judge(&members(n), &[], false).is_ok(), without, "{n} members, outage not accepted");
            assert_eq!(judge(&members(n), &[], true).is_ok(), with, "{n} members, outage accepted");
        }
    }

    // Invariant: ETCD-1
    #[test]
    fn quorum_gate_reports_which_etcd_member_is_unhealthy() {
        let breaks: [fn(&mut EtcdMember); 3] = [
            |member| member.status = Err("connection refused".to_owned()),
            |member| member.status.as_mut().unwrap().leader = 0,
            |member| member.status.as_mut().unwrap().errors = vec!["NOSPACE".to_owned()],
        ];
        for n in [1, 3, 5] {
            for breaks in breaks {
                let mut members = members(n);
                breaks(members.last_mut().unwrap());
                let Err(StepFailure::Unproven(why)) = judge(&members, &[], true) else {
                    panic!("the quorum check passed; etcd has {n} members")
                };
                assert!(why.contains(&format!("cp{n}")), "{why}");
            }
        }
    }

    /// The error names the `etcdctl` command that the operator should run.
    #[test]
    fn quorum_gate_closes_if_etcd_has_an_alarm_or_a_learner() {
        let mut learning = members(3);
        learning[2].learner = true;
        for (members, alarms, cause, command) in [
            (
                members(3),
                vec!["NOSPACE on cp2".to_owned()],
                "NOSPACE on cp2",
                "endpoint status --cluster --write-out=fields",
            ),
            (learning, Vec::new(), "cp3 is a learner", "member remove 3"),
        ] {
            let Err(StepFailure::Refused(why)) = judge(&members, &alarms, true) else { panic!("{cause}") };
            assert!(why.contains(cause), "{why}");
            assert!(why.contains(&format!("`etcdctl --endpoints=URL {command}`")), "{why}");
        }
    }

    #[test]
    fn hints_of_the_quorum_gate_depend_on_the_alarm() {
        for (alarms, frees_space, replaces_member) in [
            (vec!["NOSPACE on cp2"], true, false),
            (vec!["CORRUPT on cp3"], false, true),
            (vec!["NOSPACE on cp1", "NOSPACE on cp2", "CORRUPT on cp3"], true, true),
            (vec!["OTHER on cp2"], false, false),
        ] {
            let alarms: Vec<String> = alarms.into_iter().map(str::to_owned).collect();
            let why = judge(&members(3), &alarms, true).unwrap_err().to_string();
            let summary = format!("etcd has an active alarm ({})", alarms.join(", "));
            assert_eq!(message::without_hints(&why), summary);
            assert_eq!(why.matches("`alarm disarm`").count(), usize::from(frees_space), "{why}");
            assert_eq!(why.matches("`liftlock etcd restore").count(), usize::from(replaces_member), "{why}");
            assert!(why.ends_with("run `liftlock retry` for the failed node"), "{why}");
        }
    }

    #[test]
    fn etcd_members_may_differ_by_at_most_one_minor_version() {
        let versions = |versions: [&str; 3]| {
            let mut members = members(3);
            for (member, version) in members.iter_mut().zip(versions) {
                version.clone_into(&mut member.status.as_mut().unwrap().version);
            }
            judge(&members, &[], false).is_ok()
        };
        assert!(versions(["3.5.15", "3.5.12", "3.5.12"]));
        assert!(versions(["3.6.4", "3.5.26", "3.5.26"]));
        assert!(!versions(["3.6.4", "3.4.13", "3.4.13"]));
        assert!(!versions(["3.5.15", "3.5.12", "3.5.9"]));
    }
}
