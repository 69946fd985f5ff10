//! Gates for the files and objects that kubeadm overwrites, such as the static pod manifests of the
//! control plane.

use std::collections::{BTreeMap, BTreeSet};

use liftlock_proto::argv::SKIP_PHASES_MIN_MINOR;
use liftlock_proto::name::NodeName;
use liftlock_proto::version::KubernetesVersion;

use super::Occasion::{Maintenance, Renewal, Undo, Upgrade};
use super::{Acceptable, Finding, Gate, GateCheck, When};
use crate::cluster::edits::{Edit, Fate, plain};
use crate::cluster::{Drift, UNREADABLE_FILE as UNREADABLE};
use crate::lists::{listed, listed_if_any};
use crate::plan::situation::{Candidate, Situation};

const KUBELET_CONFIGURATION: &str = "/var/lib/kubelet/config.yaml";

/// How many lines of an edited manifest a refusal shows.
const DRIFT_LINES: usize = 4;

/// Refuses the upgrade if a static pod has a second manifest. The kubelet would run two pods, and
/// kubeadm would upgrade only one of them.
pub(super) static STRAY_MANIFEST: Gate = Gate {
    name: "stray-manifest",
    about: "each control plane component has only one manifest in /etc/kubernetes/manifests",
    occasions: &[Upgrade, Undo, Maintenance, Renewal],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Machines(|situation| {
        situation.obstacles("stray-manifest", "whether there is a second manifest of a static pod")
    }),
};

/// Refuses to upgrade a node if its agent cannot read a file that kubeadm overwrites. The upgrade
/// would fail, because the agent would be unable to preserve the operator's settings in that file.
pub(super) static UNREADABLE_FILE: Gate = Gate {
    name: UNREADABLE,
    about: "the agents can read every file that an upgrade overwrites",
    occasions: &[Upgrade, Undo, Maintenance, Renewal],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Machines(|situation| {
        let finding = |(name, why): (&NodeName, &str)| Finding {
            fatal: true,
            ..Finding::because(
                format!(
                    "the agent on {name} cannot read a file that the upgrade overwrites. Hint: Try again \
                     when the file is repaired"
                ),
                why,
            )
            .on(name)
        };
        situation.obstacles_to_upgrade(UNREADABLE).into_iter().map(finding).collect()
    }),
};

/// Refuses an upgrade that would lose an operator's edits. kubeadm overwrites edited manifests and
/// objects without a warning. An operator can accept the loss of an edit, but not of etcd's folder.
pub(in crate::plan) static DRIFT: Gate = Gate {
    name: "drift",
    about: "the upgrade keeps your edits of the manifests, the kubelets' settings and the kube-proxy DaemonSet",
    occasions: &[Upgrade, Undo],
    acceptable: Acceptable::Always,
    when: When::Before,
    check: GateCheck::Cluster(|situation, cluster| {
        let agents = || situation.to_raise().filter_map(|node| Some((node.name, node.agent()?)));
        let found = agents().filter_map(|(_, agent)| agent.findings.edits.as_ref()?.as_ref().ok());
        let objects = found.flatten().filter(|edit| !edit.is_in_a_file());
        let objects: BTreeSet<Edit> = objects.map(|edit| edit.at(situation.target.minor)).collect();
        let found = agents().filter_map(|(name, agent)| match (&agent.drift, &agent.findings.edits) {
            (Err(why), _) | (_, Some(Err(why))) => {
                Some(Finding::unknown(&format!("whether manifests were edited on {name}"), why).on(name))
            }
            (_, Some(Ok(edits))) => {
                let lost = lost(edits.iter().filter(|edit| edit.is_in_a_file()))?;
                let found = Finding::closed(format!(
                    "the upgrade would undo some of your edits of the manifests on {name}. {lost}. Hint: To \
                     keep the edits, add them to the ConfigMap kubeadm-config (in `extraArgs` or \
                     `imageRepository`)"
                ));
                Some(found.on(name))
            }
            (Ok(edited), None) => {
                let edited = edited.iter().map(shortened).collect::<Vec<_>>().join("; ");
                (!edited.is_empty()).then(|| {
                    Finding::closed(format!(
                        "the upgrade would undo edits of the manifests on {name}. Note: These lines differ \
                         from what kubeadm generates: {edited}. Hint: To keep the edits, add them to the \
                         ConfigMap kubeadm-config (in `extraArgs` or `extraVolumes`)"
                    ))
                    .on(name)
                })
            }
        });
        let foreign = objects.iter().filter(|edit| edit.fate == Fate::LeftAlone);
        let overwritten =
            foreign.filter_map(|owner| overwritten(situation, cluster.kubeadm_config_version, owner));
        let objects = lost(&objects).map(|lost| {
            Finding::closed(format!(
                "the upgrade would undo some of your edits of Kubernetes objects. {lost}. Hint: Save your \
                 edits as a manifest on every control plane, in Liftlock's add-on folder for {} (see \
                 docs/guides/addons.md). Liftlock applies this manifest after it upgrades the control \
                 planes. Hint: For an image, set `imageRepository` or `dns.imageRepository` in \
                 kubeadm-config instead",
                situation.target
            ))
        });
        let folders = agents().filter_map(|(name, agent)| {
            let why = agent.findings.etcd_folder_refusal.as_ref()?;
            let found = Finding::closed(format!("kubeadm cannot upgrade etcd on {name}. Cause: {why}"));
            Some(Finding { fatal: true, ..found.on(name) })
        });
        folders
            .chain(found)
            .chain(own_kubelet_settings(situation))
            .chain(objects)
            .chain(overwritten)
            .collect()
    }),
};

/// Finds the kubelet settings that kubelet-config would replace, although they are a node's own. A value
/// that all nodes of one minor version share is the cluster's earlier one: the operator has changed it in
/// the `ConfigMap`.
fn own_kubelet_settings(situation: &Situation<'_>) -> Vec<Finding> {
    let replaced = |edit: &&Edit| {
        edit.file == KUBELET_CONFIGURATION && edit.fate == Fate::Replaced && !edit.value.is_empty()
    };
    let of = |node: &Candidate<'_>| -> Option<BTreeSet<Edit>> {
        Some(node.agent()?.findings.edits.as_ref()?.as_ref().ok()?.iter().filter(replaced).cloned().collect())
    };
    // A node that is further upgraded no longer shows what it had.
    let mut shared = BTreeMap::new();
    for (node, edits) in situation.nodes().filter_map(|node| Some((node, of(node)?))) {
        shared
            .entry(node.kubelet_minor())
            .or_insert_with(|| edits.clone())
            .retain(|edit| edits.contains(edit));
    }
    let finding = |node: &Candidate<'_>| {
        let (name, own) = (node.name, &of(node)? - shared.get(&node.kubelet_minor())?);
        let own = own
            .iter()
            .map(|edit| format!("{} would become {}", edit.describe_current(), plain(&edit.instead)));
        let found = Finding::closed(format!(
            "the upgrade would replace settings of the kubelet on {name} by those of the ConfigMap kubelet-config: \
             {}. Hint: To keep them, move them to the kubelet's flags in /etc/default/kubelet or /etc/sysconfig/kubelet",
            listed_if_any(own)?
        ));
        Some(found.on(name))
    };
    situation.to_raise().filter_map(finding).collect()
}

/// Says why kubeadm may write to an add-on although another tool owns it.
fn overwritten(situation: &Situation<'_>, present: KubernetesVersion, owner: &Edit) -> Option<Finding> {
    let unaware = situation.control_planes().filter(|node| situation.raises(node)).find(|node| {
        let edits = node.agent().and_then(|agent| agent.findings.edits.as_ref()?.as_ref().ok());
        edits.is_none_or(|edits| !edits.contains(owner))
    });
    let why = if present.minor < SKIP_PHASES_MIN_MINOR {
        let user = if situation.target.minor < SKIP_PHASES_MIN_MINOR { "the upgrade" } else { "a rollback" };
        format!(
            "{user} runs a kubeadm before 1.32, which has no option to skip an add-on. Hint: From 1.31 on, set \
             `dns.disabled` or `proxy.disabled` in the ConfigMap kubeadm-config"
        )
    } else {
        format!(
            "the agent of {} does not report the owner. Hint: Run `liftlock upgrade-agents`",
            unaware?.name
        )
    };
    let Edit { file, value, .. } = owner;
    Some(Finding::closed(format!("kubeadm may overwrite the {file} of another tool ({value}). Cause: {why}")))
}

/// Describes the manual edits that no kubeadm patch can preserve. The upgrade would overwrite these
/// edits. Returns `None` if there are none.
fn lost<'a>(edits: impl IntoIterator<Item = &'a Edit>) -> Option<String> {
    let lost = edits.into_iter().filter(|edit| edit.fate == Fate::Lost).map(|edit| {
        if edit.value.is_empty() {
            let (setting, file) = (&edit.setting, &edit.file);
            let value = match edit.instead.as_str() {
                "" => String::new(),
                instead => format!(" with the value {}", plain(instead)),
            };
            return format!("Note: You removed {setting} from {file}, but kubeadm would add it again{value}");
        }
        let fate = if edit.instead.is_empty() {
            "be removed".to_owned()
        } else {
            format!("become {}", plain(&edit.instead))
        };
        format!("Note: In {}, {} would {fate}", edit.file, edit.describe_current())
    });
    Some(lost.collect::<Vec<_>>().join(". ")).filter(|lost| !lost.is_empty())
}

fn shortened(Drift { path, lines }: &Drift) -> String {
    let more = if lines.len() > DRIFT_LINES { ", …" } else { "" };
    format!("{path} ({}{more})", listed(lines.iter().take(DRIFT_LINES)))
}
