//! Gates that check whether each machine meets the requirements of the target version's kubelet. If
//! a machine does not meet them, its kubelet does not start after the upgrade.

use liftlock_proto::argv;
use liftlock_proto::maintenance::{RebootPolicy, WantedRuntime};
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Policy;
use liftlock_proto::version::KubernetesVersion;

use super::Occasion::{Check, Maintenance, Renewal, Replacement, Undo, Upgrade};
use super::{Acceptable, Finding, Gate, GateCheck, Needs, When};
use crate::cluster::{self, AgentReport, NodeObject};
use crate::lists::listed_if_any;
use crate::plan::minors::{Requirement, minors};
use crate::plan::situation::{Candidate, Situation};

/// Refuses a container runtime that the kubelet of the target version does not support. From 1.24
/// on, kubelets do not support Docker. Later kubelets also need features that old container
/// runtimes lack.
pub(super) static CONTAINER_RUNTIME: Gate = Gate {
    name: "container-runtime",
    about: "every node's container runtime is new enough for the kubelet of the target version",
    occasions: &[Upgrade, Undo, Check(Needs::Nodes)],
    acceptable: Acceptable::IfUnknown,
    when: When::Before,
    check: GateCheck::Plan(|situation, policy| {
        let found = |node: &Candidate<'_>| {
            Some(runtime(node.name, node.object()?, situation.target.minor, &policy.runtime)?.on(node.name))
        };
        situation.to_raise().filter_map(found).collect()
    }),
};

fn runtime(name: &NodeName, object: &NodeObject, target: u16, wanted: &WantedRuntime) -> Option<Finding> {
    let kubelet = object.kubelet_version?.minor;
    let required = || {
        minors().entered(kubelet, target).flat_map(|row| row.requires.iter().map(|need| (row.minor, need)))
    };
    let Some((runtime, version)) = object.container_runtime.split_once("://") else {
        let needs = required().any(|(_, need)| {
            matches!(need, Requirement::Containerd { .. } | Requirement::NoDockershim { .. })
        });
        let why = "the Node object does not report a runtime";
        return needs.then(|| Finding::unknown(&format!("which container runtime {name} has"), why));
    };
    required().find_map(|(minor, need)| match need {
        Requirement::NoDockershim { .. } if runtime == "docker" => Some(Finding::closed(format!(
            "{name} runs its containers with Docker {version}, which kubelets 1.{minor} and later do not \
             support. Hint: Switch the node to containerd first"
        ))),
        Requirement::Containerd { at_least, lacks, announced, .. } if runtime == "containerd" => {
            let why =
                format!("kubelets 1.{minor} and later need at least containerd {at_least} (for {lacks})");
            let hint = format!(
                "Hint: Upgrade containerd on that node first, with `liftlock maintain --runtime VERSION`. \
                 Hint: Or add that option to this plan, with a version of at least {at_least}"
            );
            let lowest_planned = format!("{wanted}.0.0");
            match older(version, at_least) {
                _ if older(&lowest_planned, at_least) == Some(false) => None,
                Some(false) => None,
                Some(true) if *announced => Some(Finding::unknown(
                    &format!("whether kubelet 1.{minor} starts on {name}, which has containerd {version}"),
                    &format!("Kubernetes has announced that {why}. {hint}"),
                )),
                Some(true) => {
                    Some(Finding::closed(format!("{name} has containerd {version}, but {why}. {hint}")))
                }
                None => Some(Finding::unknown(
                    &format!("whether containerd on {name} is {at_least} or later"),
                    &format!("the Node object reports \"{version}\", which is not a version number"),
                )),
            }
        }
        _ => None,
    })
}

/// Whether the first version is older than the second. Ignores suffixes such as `-rc.1`. Returns
/// `None` if either argument is not a version number.
fn older(version: &str, than: &str) -> Option<bool> {
    let numbers = |text: &str| -> Option<Vec<u32>> {
        let release = text.split(['-', '+', '~']).next()?;
        let release = release.strip_prefix('v').unwrap_or(release);
        release.split('.').map(|number| number.parse().ok()).collect()
    };
    Some(numbers(version)? < numbers(than)?)
}

/// Refuses nodes with too little free disk space. Without this gate, the step `measure-space` would
/// halt the rollout on such a node.
pub(super) static DISK_SPACE: Gate = Gate {
    name: cluster::DISK_SPACE,
    about: "every node has enough disk space for the upgrade and its backups",
    occasions: &[Upgrade, Undo, Maintenance, Renewal],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Machines(|situation| {
        let finding = |(name, found): (&NodeName, &str)| {
            let message = format!(
                "{name} does not have enough disk space. Cause: {found}. Hint: Free some space there. Hint: \
                 If that disk holds the backups, run `liftlock backups prune {name} --keep 1`"
            );
            Finding::closed(message).on(name)
        };
        situation.obstacles_to_upgrade(cluster::DISK_SPACE).into_iter().map(finding).collect()
    }),
};

/// Refuses nodes with cgroup v1 if the target version needs cgroup v2. From 1.35 on, kubeadm always
/// refuses cgroup v1. The kubelet refuses it too, unless the kubelet's configuration allows cgroup
/// v1.
pub(in crate::plan) static CGROUP_V1: Gate = Gate {
    name: "cgroup-v1",
    about: "every node has cgroup v2, if the new version of the kubelet or of kubeadm requires it",
    occasions: &[Upgrade, Undo, Replacement],
    acceptable: Acceptable::IfUnknown,
    when: When::Before,
    check: GateCheck::Plan(cgroup_v1),
};

/// The name of kubeadm's preflight check that rejects cgroup v1.
const SYSTEM_VERIFICATION: &str = "SystemVerification";

/// The first Kubernetes minor version in which the kubelet and kubeadm refuse cgroup v1.
fn first_without_cgroup_v1() -> Option<u16> {
    minors().first_to_require(|requirement| matches!(requirement, Requirement::CgroupV2 { .. }))
}

fn cgroup_v1(situation: &Situation<'_>, policy: &Policy) -> Vec<Finding> {
    let target = situation.target.minor;
    let Some(first) = first_without_cgroup_v1().filter(|&first| first <= target) else {
        return Vec::new();
    };
    let ignores = argv::ignores(&policy.ignore_preflight_errors, SYSTEM_VERIFICATION);
    let found = situation.to_raise().filter_map(|node| {
        let kubelet = node.kubelet_minor();
        let enters = kubelet < first;
        // During an upgrade, kubeadm checks the system requirements of the next minor version. If
        // the installed kubelet is 1.N, kubeadm checks those of 1.(N+1). See
        // `SystemVerificationCheck` in kubeadm's preflight/checks.go.
        let checked = !ignores && kubelet + 1 >= first;
        let findings = &node.agent().filter(|_| enters || checked)?.findings;
        node.check("whether cgroup v2 is in use", &findings.cgroup_v2, |v2| {
            let starts = findings.kubelet.as_ref().is_ok_and(|kubelet| kubelet.starts_on_cgroup_v1);
            let (mut causes, mut ways) = (Vec::new(), Vec::new());
            if enters && !starts {
                causes.push(format!("kubelet 1.{target} would not start"));
                ways.push(
                    "set `failCgroupV1: false` in /var/lib/kubelet/config.yaml and in the ConfigMap \
                     kubelet-config"
                        .to_owned(),
                );
            }
            if checked {
                causes.push(format!("kubeadm 1.{target} would fail its {SYSTEM_VERIFICATION} check"));
                ways.push(format!("plan the upgrade with --ignore-preflight-errors {SYSTEM_VERIFICATION}"));
            }
            (!v2 && !causes.is_empty()).then(|| {
                format!(
                    "{} has cgroup v1, so {}. Hint: Boot the machine with cgroup v2 \
                     (systemd.unified_cgroup_hierarchy=1). Hint: To keep cgroup v1 instead, {}",
                    node.name,
                    causes.join(", and "),
                    ways.join(". Then ")
                )
            })
        })
    });
    found.collect()
}

/// Returns an error message if the machine cannot join because it uses cgroup v1. Whether kubeadm
/// refuses cgroup v1 depends on `version` and `policy`. Returns `None` if the machine's cgroup
/// version is unknown.
pub(crate) fn cannot_join_on_cgroup_v1(
    name: &NodeName,
    agent: &AgentReport,
    version: KubernetesVersion,
    policy: &Policy,
) -> Option<String> {
    let refuses = first_without_cgroup_v1().is_some_and(|first| first <= version.minor)
        && !argv::ignores(&policy.ignore_preflight_errors, SYSTEM_VERIFICATION);
    (refuses && agent.findings.cgroup_v2 == Ok(false)).then(|| {
        format!(
            "{name} has cgroup v1, so kubeadm {} would fail its {SYSTEM_VERIFICATION} check. Hint: Boot the \
             machine with cgroup v2 (systemd.unified_cgroup_hierarchy=1). Hint: To keep cgroup v1 instead, \
             set `failCgroupV1: false` in the ConfigMap kubelet-config. Then try again with \
             --ignore-preflight-errors {SYSTEM_VERIFICATION}",
            version.minor_name()
        )
    })
}

/// Refuses to upgrade a node if swap is on but the kubelet's configuration forbids swap. If swap
/// was turned on after the kubelet started, the kubelet is still running. But it would fail to
/// start when the upgrade restarts it.
pub(super) static SWAP: Gate = Gate {
    name: "swap",
    about: "swap is off on every node whose kubelet does not allow swap",
    occasions: &[Upgrade, Undo, Maintenance],
    acceptable: Acceptable::IfUnknown,
    when: When::Before,
    check: GateCheck::Nodes(|situation, node| {
        let findings = &node.agent().filter(|_| situation.raises(node))?.findings;
        node.check("whether there is swap", &findings.swap, |swap| {
            let fails = findings.kubelet.as_ref().map_or(true, |kubelet| kubelet.fails_on_swap);
            let swap = listed_if_any(swap).filter(|_| fails)?;
            Some(format!(
                "{} has active swap ({swap}), so its kubelet would not start after the upgrade. Hint: To \
                 turn swap off, run `swapoff --all` on that node and remove the swap entries from \
                 /etc/fstab. Hint: Or set `failSwapOn: false` in the kubelet's configuration",
                node.name
            ))
        })
    }),
};

/// Refuses to reboot a node that would come back with swap, if its kubelet forbids swap. An operator can
/// accept this, because a unit of theirs may turn it off again.
pub(super) static SWAP_AT_BOOT: Gate = Gate {
    name: "swap-at-boot",
    about: "no reboot turns swap on for a kubelet that does not allow swap",
    occasions: &[Upgrade, Maintenance],
    acceptable: Acceptable::Always,
    when: When::Before,
    check: GateCheck::Plan(|situation, policy| {
        let found = |node: &Candidate<'_>| {
            let findings = &node.agent().filter(|_| policy.reboot != RebootPolicy::Never)?.findings;
            let fails = findings.kubelet.as_ref().is_ok_and(|kubelet| kubelet.fails_on_swap);
            // The gate `swap` reports swap that is on already.
            let is_off = findings.swap.as_ref().is_ok_and(Vec::is_empty);
            let swap = listed_if_any(&findings.swap_at_boot).filter(|_| fails && is_off)?;
            let found = Finding::closed(format!(
                "the kubelet of {} would not start after a reboot, because /etc/fstab turns swap on ({swap}). \
                 Hint: Remove the swap entries from that file. Hint: Or set `failSwapOn: false` in the kubelet's \
                 configuration",
                node.name
            ));
            Some(found.on(node.name))
        };
        situation.to_raise().filter_map(found).collect()
    }),
};

/// Refuses a kubelet configuration that conflicts with the kubelet's state files. An operator can
/// accept this, because a hook or the kubelet's unit may remove these files.
pub(super) static KUBELET_STATE: Gate = Gate {
    name: cluster::KUBELET_STATE,
    about: "every kubelet keeps the CPU and memory manager policies of its state files",
    occasions: &[Upgrade, Undo],
    acceptable: Acceptable::Always,
    when: When::Before,
    check: GateCheck::Machines(|situation| {
        let finding = |(name, why): (&NodeName, &str)| {
            Finding::closed(format!("the kubelet of {name} would not start after the upgrade. Cause: {why}"))
                .on(name)
        };
        situation.obstacles_to_upgrade(cluster::KUBELET_STATE).into_iter().map(finding).collect()
    }),
};
