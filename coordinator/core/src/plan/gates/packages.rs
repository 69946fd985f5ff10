//! Gates for the packages that a plan would fail to install, after the operator has approved it.

use liftlock_proto::argv::KUBERNETES_PACKAGES;
use liftlock_proto::plan::Policy;

use super::Occasion::{Maintenance, Undo, Upgrade};
use super::{Acceptable, Finding, Gate, GateCheck, When};
use crate::cluster::RuntimeOffer;
use crate::lists::{listed, listed_if_any};
use crate::plan::situation::Candidate;

/// Refuses a runtime that a node's package manager cannot install.
pub(super) static RUNTIME: Gate = Gate {
    name: "runtime-not-offered",
    about: "every node can install the container runtime that the plan asks for",
    occasions: &[Upgrade, Maintenance],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Plan(|situation, policy| {
        let found = |node: &Candidate<'_>| {
            let (RuntimeOffer { package, versions }, name, wanted) =
                (offer(node, policy)?, node.name, &policy.runtime);
            let problem = match package {
                None => format!(
                    "the container runtime of {name} comes from no package that Liftlock knows. Hint: Upgrade it \
                     with the tool that has installed it, or with a hook"
                ),
                Some(_) if versions.is_empty() || versions.iter().any(|version| wanted.admits(version)) => {
                    return None;
                }
                Some(package) => format!(
                    "the repositories of {name} do not offer {package} {wanted}. Note: The node knows {}. Hint: Add a \
                     repository that has this version, or plan with another --runtime",
                    listed(versions.iter().rev())
                ),
            };
            Some(Finding::closed(problem).on(name))
        };
        situation.to_raise().filter_map(found).collect()
    }),
};

/// Refuses a locked package. An operator can accept this, because a lock may allow the new version.
pub(super) static LOCKED: Gate = Gate {
    name: "package-locked",
    about: "neither dnf nor zypper keeps a package at its version that the plan replaces",
    occasions: &[Upgrade, Undo, Maintenance],
    acceptable: Acceptable::Always,
    when: When::Before,
    check: GateCheck::Plan(|situation, policy| {
        let found = |node: &Candidate<'_>| {
            let runtime = offer(node, policy).and_then(|offer| offer.package.as_ref());
            let changes_kubernetes = !policy.kind.is_maintenance();
            let is_replaced = |name: &&String| {
                Some(*name) == runtime || (changes_kubernetes && KUBERNETES_PACKAGES.contains(&name.as_str()))
            };
            let locked = listed_if_any(node.agent()?.findings.locked_packages.iter().filter(is_replaced))?;
            let problem = format!(
                "a lock on {} keeps {locked} at the present version. Hint: Remove it with `dnf versionlock delete` \
                 or `zypper removelock`",
                node.name
            );
            Some(Finding::closed(problem).on(node.name))
        };
        situation.to_raise().filter_map(found).collect()
    }),
};

/// `None` if the node keeps its runtime, or if its offer is unknown. The preparation then checks it.
fn offer<'a>(node: &Candidate<'a>, policy: &Policy) -> Option<&'a RuntimeOffer> {
    let (_, running) = node.object()?.container_runtime.split_once("://").unwrap_or_default();
    node.agent()?.findings.runtime.as_ref().filter(|_| !policy.runtime.is_met_by(running))
}
