//! Gates that check whether the cluster still uses flags, APIs or other features that the upgrade
//! removes.

use liftlock_proto::plan::Policy;
use liftlock_proto::version::KubernetesVersion;
use std::collections::BTreeSet;

use super::Occasion::{Check, Undo, Upgrade};
use super::{Acceptable, Finding, Gate, GateCheck, Needs, Situation, When};
use crate::cluster::edits::Edit;
use crate::cluster::{ControlPlaneReport, ExtraArgument, Fact, RequestedApi, StoredKind};
use crate::lists::listed_if_any;
use crate::plan::minors::{Incomplete, Removed, minors};
use crate::plan::situation::Candidate;

/// The file into which kubeadm writes the kubelet's flags. An upgrade removes some old flags from
/// this file.
const KUBEADM_FLAGS: &str = "/var/lib/kubelet/kubeadm-flags.env";

/// Refuses the upgrade if minors.toml has incomplete information about the target minor version.
/// The other gates in this file could then miss a removed feature. If every node will rehearse the
/// upgrade, the rehearsal decides instead.
pub(in crate::plan) static UNKNOWN_MINOR: Gate = Gate {
    name: "unknown-minor",
    about: "this version of Liftlock knows the changes in the target minor version, or the rehearsal passes",
    occasions: &[Upgrade, Check(Needs::Nothing)],
    acceptable: Acceptable::Always,
    when: When::Before,
    check: GateCheck::Plan(|situation, policy| {
        let target = situation.target;
        let is_new =
            situation.cluster().is_some_and(|cluster| target.minor > cluster.kubeadm_config_version.minor);
        let Some(why) = why_unknown(target.minor).filter(|_| is_new) else { return Vec::new() };
        vec![if rehearsal_decides(situation, policy) {
            Finding { deferred: true, ..Finding::closed(unknown_minor_note(target)) }
        } else {
            Finding::unknown(&format!("which features {} removes", target.minor_name()), &why)
        }]
    }),
};

/// Whether the rehearsal can decide the gate `unknown-minor`. A control plane must take part,
/// because the new API server matters most.
fn rehearsal_decides(situation: &Situation<'_>, policy: &Policy) -> bool {
    !policy.accepts(super::request::REHEARSAL.name)
        && !policy.accepts(UNKNOWN_MINOR.name)
        && situation.to_raise().any(Candidate::control_plane)
        && situation.to_raise().all(|node| node.agent().is_some_and(|agent| agent.findings.rehearses))
}

/// Says that the rehearsal stands in for Liftlock's knowledge of a version, and what it misses.
pub(in crate::plan) fn unknown_minor_note(target: KubernetesVersion) -> String {
    let minor = target.minor_name();
    format!(
        "Liftlock does not know all changes of {minor}, so the upgrade starts only if its rehearsal passes. \
         Note: A rehearsal cannot see which removed APIs your clients call, or what {minor} demands of the \
         kernel and of the container runtime. Hint: Check Kubernetes' CHANGELOG-1.{}.md for these",
        target.minor
    )
}

/// `None` if minors.toml has everything about this minor version.
fn why_unknown(target: u16) -> Option<String> {
    Some(match minors().of(target).map(|row| &row.unread) {
        Some(None) => return None,
        Some(Some(Incomplete { after, announced, .. })) => format!(
            "this version of Liftlock knows the changes in Kubernetes only up to {after}. \
             Note: Kubernetes has announced that in v1.{target}, {announced}. Hint: Check Kubernetes' \
             CHANGELOG-1.{target}.md for later changes"
        ),
        None => {
            if let Some(newest) = minors().newest_complete().filter(|newest| target > *newest) {
                format!(
                    "this version of Liftlock supports Kubernetes versions up to v1.{newest}. \
                     Hint: Choose v1.{newest} or an earlier version, or install a newer version of \
                     Liftlock. Hint: Or check Kubernetes' CHANGELOG-1.{target}.md for removed features \
                     yourself"
                )
            } else {
                let (first, last) = minors().span().unwrap_or_default();
                format!(
                    "this version of Liftlock knows only the Kubernetes releases from 1.{first} to \
                     1.{last}. Hint: Check Kubernetes' CHANGELOG-1.{target}.md for removed features \
                     yourself"
                )
            }
        }
    })
}

/// Refuses kubelet flags that were removed. A kubelet that gets such a flag exits with "unknown
/// flag".
pub(super) static KUBELET_FLAG: Gate = Gate {
    name: "removed-kubelet-flag",
    about: "the target version supports every flag that a kubelet uses",
    occasions: &[Upgrade, Undo],
    acceptable: Acceptable::IfUnknown,
    when: When::Before,
    check: GateCheck::Nodes(|situation, node| {
        let kubelet = &node.agent().filter(|_| situation.raises(node))?.findings.kubelet;
        let (installed, target) = (node.kubelet_minor(), situation.target.minor);
        node.check("which flags the kubelet uses", kubelet, |kubelet| {
            let gone = kubelet.flags.iter().filter_map(|flag| {
                let (minor, removal) =
                    minors().removal(installed, target, Removed::KubeletFlag, &flag.name)?;
                // kubeadm deletes an obsolete flag from kubeadm-flags.env only during the upgrade
                // to the minor version that removes the flag. Later versions of kubeadm do not know
                // the flag, so they leave it in the file.
                let cleaned = removal.cleaned_by_kubeadm && minor == target;
                let stays = !(cleaned && flag.file == KUBEADM_FLAGS);
                stays.then(|| format!("{} in {} (removed in 1.{minor})", flag.name, flag.file))
            });
            Some(format!(
                "the kubelet of {} would not start, because the target version no longer has these flags: \
                 {}. Hint: First remove these flags from the listed files",
                node.name,
                joined(gone)?
            ))
        })
    }),
};

/// Refuses feature gates that Kubernetes has removed. If a component is started with such a feature
/// gate, it exits with "unrecognized feature gate".
pub(super) static FEATURE_GATE: Gate = Gate {
    name: "removed-feature-gate",
    about: "the target version supports every feature gate that is set",
    occasions: &[Upgrade, Undo, Check(Needs::Nothing)],
    acceptable: Acceptable::IfUnknown,
    when: When::Before,
    check: GateCheck::Cluster(|situation, cluster| {
        let kubelets = situation.to_raise().filter_map(|node| {
            let kubelet = &node.agent()?.findings.kubelet;
            let (installed, target) = (node.kubelet_minor(), situation.target.minor);
            node.check("which feature gates the kubelet uses", kubelet, |kubelet| {
                let gone = kubelet.feature_gates.iter().filter_map(|gate| {
                    let (minor, _) = minors().removal(installed, target, Removed::FeatureGate, &gate.name)?;
                    Some(format!("{} in {} (removed in 1.{minor})", gate.name, gate.file))
                });
                Some(format!(
                    "the kubelet of {} would not start, because the target version no longer has these \
                     feature gates: {}. Hint: First remove them from the kubelet's settings on that node \
                     and from the ConfigMap kubelet-config",
                    node.name,
                    joined(gone)?
                ))
            })
        });
        let arguments = arguments(situation, cluster);
        let components = Finding::of("which feature gates the control plane uses", &arguments, |arguments| {
            let gone = named_in(situation, arguments, Removed::FeatureGate, &["--feature-gates"]);
            Some(format!(
                "the control plane would not start, because the target version no longer has these feature \
                 gates: {}. Hint: First remove them from the ConfigMap kubeadm-config and from the static \
                 pod manifests",
                joined(gone)?
            ))
        });
        kubelets.chain(components).collect()
    }),
};

/// Refuses an upgrade if a control plane component uses an argument that the target version no
/// longer accepts. The component would exit with "unknown flag".
pub(super) static ARGUMENT: Gate = Gate {
    name: "removed-argument",
    about: "the target version accepts every argument of the control plane components",
    occasions: &[Upgrade, Undo, Check(Needs::Nothing)],
    acceptable: Acceptable::IfUnknown,
    when: When::Before,
    check: GateCheck::Once(|situation, cluster| {
        let arguments = arguments(situation, cluster);
        Finding::of("which arguments the control plane uses", &arguments, |arguments| {
            let gone = arguments.iter().filter_map(|ExtraArgument { component, flag, .. }| {
                let what = match component.as_str() {
                    "kube-apiserver" => Removed::KubeApiserverFlag,
                    "kube-controller-manager" => Removed::KubeControllerManagerFlag,
                    "kube-scheduler" => Removed::KubeSchedulerFlag,
                    _ => return None,
                };
                let minor = removed_in(situation, what, flag)?;
                Some(format!("{flag} in {component} (removed in 1.{minor})"))
            });
            let groups = named_in(situation, arguments, Removed::ApiGroup, &["--runtime-config"]);
            let values = refused_values(situation, cluster, arguments);
            Some(format!(
                "the control plane components would not start, because the target version does not accept \
                 these arguments: {}. Hint: First remove them from the ConfigMap kubeadm-config and from \
                 the static pod manifests",
                joined(gone.chain(groups).chain(values))?
            ))
        })
    }),
};

/// Refuses the upgrade if the configuration names an admission plugin that the target version no
/// longer has. The new API server would exit with the error "unknown plugin".
pub(super) static ADMISSION_PLUGIN: Gate = Gate {
    name: "removed-admission-plugin",
    about: "the target version supports every admission plugin that is set",
    occasions: &[Upgrade, Undo, Check(Needs::Nothing)],
    acceptable: Acceptable::IfUnknown,
    when: When::Before,
    check: GateCheck::Once(|situation, cluster| {
        let arguments = arguments(situation, cluster);
        Finding::of("which admission plugins the API server uses", &arguments, |arguments| {
            let flags = ["--enable-admission-plugins", "--disable-admission-plugins"];
            let gone = named_in(situation, arguments, Removed::AdmissionPlugin, &flags);
            Some(format!(
                "the API server would not start, because the target version no longer has these admission \
                 plugins: {}. Hint: First remove them from the ConfigMap kubeadm-config and from the static \
                 pod manifests",
                joined(gone)?
            ))
        })
    }),
};

/// Refuses an upgrade if clients use API versions that the target version no longer serves. After
/// the upgrade, these clients would get a 404. The API server tracks requests for deprecated API
/// versions, but forgets them when it restarts.
pub(super) static API: Gate = Gate {
    name: "removed-api",
    about: "the target version serves every API version that clients request",
    occasions: &[Upgrade, Undo, Check(Needs::Requests)],
    acceptable: Acceptable::Always,
    when: When::Before,
    check: GateCheck::Nodes(|situation, node| {
        let (from, to) = (situation.cluster()?.kubeadm_config_version.minor, situation.target.minor);
        let server = &node.agent().filter(|_| node.control_plane())?.findings.api_server;
        node.check("which API versions are in use", server, |server| {
            unserved(&server.deprecated, (from, to), &format!("on {}", node.name))
        })
    }),
};

/// Describes the requested APIs that an upgrade between two minor versions removes. `server` says
/// which API server got the requests, such as `on cp1`.
pub(super) fn unserved(requested: &[RequestedApi], (from, to): (u16, u16), server: &str) -> Option<String> {
    let gone = requested.iter().filter_map(|RequestedApi { api, removed_in: reported }| {
        let reported = Some(*reported).filter(|&minor| minor > 0);
        let minor = reported.or_else(|| Some(minors().removal(from, to, Removed::Api, api)?.0))?;
        (from < minor && minor <= to).then(|| format!("{api} (removed in 1.{minor})"))
    });
    Some(format!(
        "clients have requested API versions that the target version does not serve: {}. Note: The API server \
         {server} has received these requests since its last start. Hint: Find the clients in the audit log \
         (annotation k8s.io/deprecated). Then switch them to a later API version before the upgrade",
        joined(gone)?
    ))
}

/// Refuses an upgrade if etcd stores objects that the target version cannot read. These objects
/// would stay in etcd, and nobody could delete them.
pub(super) static STORED: Gate = Gate {
    name: "stored-objects",
    about: "the target version can read every stored object",
    occasions: &[Upgrade, Undo, Check(Needs::Nothing)],
    acceptable: Acceptable::Always,
    when: When::Before,
    check: GateCheck::Once(|situation, cluster| {
        Finding::of("which kinds of objects the cluster stores", &cluster.findings.stored, |stored| {
            let stored = stored.iter().filter(|stored| stored.objects > 0);
            let gone = stored.filter_map(|StoredKind { kind, objects }| {
                let minor = removed_in(situation, Removed::Kind, kind)?;
                Some(format!("at least {objects} of the kind {kind} (removed in 1.{minor})"))
            });
            Some(format!(
                "the cluster stores objects that the target version cannot read: {}. Note: After the \
                 upgrade, these objects would have no effect, and you could no longer access them. \
                 Hint: Before you upgrade, migrate to the feature that replaces these objects. Then delete \
                 the objects",
                joined(gone)?
            ))
        })
    }),
};

/// Returns the Kubernetes minor version that removes the feature `name`. A feature is, for example,
/// a flag. Returns `None` if no minor version on the way to the target removes the feature.
fn removed_in(situation: &Situation<'_>, what: Removed, name: &str) -> Option<u16> {
    let from = situation.cluster()?.kubeadm_config_version.minor;
    minors().removal(from, situation.target.minor, what, name).map(|(minor, _)| minor)
}

/// The arguments that the control plane components will have after the upgrade. They come from two
/// sources: kubeadm-config, and the manual manifest edits that survive the upgrade.
pub(super) fn arguments(situation: &Situation<'_>, cluster: &ControlPlaneReport) -> Fact<Vec<ExtraArgument>> {
    let mut arguments = cluster.findings.extra_arguments.clone()?;
    let edits = situation.to_raise().filter_map(|node| node.agent()?.findings.edits.as_ref()?.as_ref().ok());
    arguments.extend(edits.flatten().filter_map(Edit::as_argument));
    Ok(arguments)
}

/// Checks the flags of the control plane components, and finds flag values that the target version
/// no longer accepts.
fn refused_values(
    situation: &Situation<'_>,
    cluster: &ControlPlaneReport,
    arguments: &[ExtraArgument],
) -> Vec<String> {
    let mut found = Vec::new();
    for row in minors().entered(cluster.kubeadm_config_version.minor, situation.target.minor) {
        for refused in &row.refused {
            let flags = arguments
                .iter()
                .filter(|one| one.component == refused.component && refused.flags.contains(&one.flag));
            for ExtraArgument { component, flag, value } in
                flags.filter(|one| !refused.but.contains(&one.value))
            {
                found.push(format!(
                    "{flag}={value} in {component} (1.{} and later accept only {})",
                    row.minor,
                    refused.but.join(" or ")
                ));
            }
        }
    }
    found
}

/// Searches `arguments` for features that the upgrade removes, such as feature gates. Only the
/// command-line flags named in `flags` are searched. Each of them takes a comma-separated list.
/// Returns a description of each match.
fn named_in(
    situation: &Situation<'_>,
    arguments: &[ExtraArgument],
    what: Removed,
    flags: &[&str],
) -> Vec<String> {
    let mut found = Vec::new();
    for ExtraArgument { component, value, .. } in
        arguments.iter().filter(|one| flags.contains(&one.flag.as_str()))
    {
        for name in value.split(',') {
            let name = name.trim().split('=').next().unwrap_or(name);
            // `--runtime-config` has values such as `group/version`, but minors.toml lists only the
            // API groups. So remove the version.
            let name = if what == Removed::ApiGroup { name.split('/').next().unwrap_or(name) } else { name };
            if let Some(minor) = removed_in(situation, what, name) {
                found.push(format!("{name} in {component} (removed in 1.{minor})"));
            }
        }
    }
    found
}

/// Sorts the names, removes duplicates, and joins the names into one text. `None` if there are no
/// names.
fn joined(names: impl IntoIterator<Item = String>) -> Option<String> {
    listed_if_any(names.into_iter().collect::<BTreeSet<_>>())
}
