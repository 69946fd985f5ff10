//! Gates that refuse an upgrade if a certificate has expired or expires soon. A certificate that
//! expires soon is allowed if the upgrade will renew it.

use liftlock_proto::name::NodeName;

use super::Occasion::{Maintenance, Renewal, Undo, Upgrade};
use super::{Acceptable, Finding, Gate, GateCheck, When};

/// Refuses an upgrade if a control plane has an expired certificate. Neither kubeadm nor the
/// control plane works with expired certificates.
pub(super) static EXPIRED: Gate = Gate {
    name: "certificate-expired",
    about: "no certificate of a control plane has expired",
    occasions: &[Upgrade, Undo, Maintenance, Renewal],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Machines(|situation| {
        situation.obstacles("certificate-expired", "whether certificates have expired")
    }),
};

/// Refuses an upgrade if a certificate expires soon and the upgrade will not renew it. An upgrade
/// renews a certificate only if kubeadm made the certificate and the CA's key is on the node.
pub(super) static EXPIRING: Gate = Gate {
    name: "certificate-expiring",
    about: "no certificate expires within 30 days, unless the upgrade renews it",
    occasions: &[Upgrade, Undo],
    acceptable: Acceptable::Always,
    when: When::Before,
    check: GateCheck::Nodes(|_, node| {
        node.check("when the certificates expire", &node.agent()?.findings.expiring, |expiring| {
            let notes = expiring.iter().map(|one| format!("Note: {} {} ({})", one.path, one.ends, one.why));
            let list = notes.reduce(|list, note| format!("{list}. {note}"))?;
            Some(format!(
                "certificates on {} expire within 30 days, and the upgrade does not renew them. {list}. \
                 Hint: Renew these certificates first",
                node.name
            ))
        })
    }),
};

impl super::Situation<'_> {
    /// Returns a finding for each problem that agents reported for the gate `rule`. An operator
    /// must fix these problems before any upgrade. If an agent could not run its checks, its node
    /// gets an "unknown" finding. `what` describes the check, such as "whether certificates have
    /// expired".
    pub(super) fn obstacles(&self, rule: &str, what: &str) -> Vec<Finding> {
        let agents = self.nodes().filter_map(|node| Some((node.name, node.agent()?)));
        let found = agents.flat_map(|(name, agent)| match &agent.obstacles {
            Err(why) => vec![Finding::unknown(&format!("{what} on {name}"), why).on(name)],
            Ok(found) => {
                let of_this = found.iter().filter(|one| one.rule == rule);
                of_this.map(|one| Finding::closed(format!("{name}: {}", one.message)).on(name)).collect()
            }
        });
        found.collect()
    }

    /// Returns the problems that agents reported for the gate `rule`, as pairs of node and problem.
    /// Skips nodes that the plan does not upgrade.
    pub(super) fn obstacles_to_upgrade<'s>(&'s self, rule: &'s str) -> Vec<(&'s NodeName, &'s str)> {
        let agents = self.to_raise().filter_map(|node| Some((node.name, node.agent()?)));
        agents.flat_map(|(name, agent)| agent.obstacles_of(rule).map(move |found| (name, found))).collect()
    }
}
