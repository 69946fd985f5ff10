//! The gate for the API servers. Each API server is checked directly, not through a load balancer.

use super::Occasion::{Maintenance, Renewal, Undo, Upgrade};
use super::{Acceptable, Gate, GateCheck, When};

/// Refuses an upgrade while an API server is not ready. Behind a load balancer, a broken API server
/// would go unnoticed until the upgrade stopped the healthy ones.
pub(super) static UNREADY: Gate = Gate {
    name: "api-server-unready",
    about: "the API server of every control plane is ready",
    occasions: &[Upgrade, Undo, Maintenance, Renewal],
    acceptable: Acceptable::IfUnknown,
    when: When::Between,
    check: GateCheck::Nodes(|_, node| {
        let server = &node.agent().filter(|_| node.control_plane())?.findings.api_server;
        node.check("whether the API server is ready", server, |server| {
            (!server.unready.is_empty()).then(|| {
                format!(
                    "the API server of {} is not ready. Cause: {}. Hint: See the API server's log in \
                     /var/log/pods/kube-system_kube-apiserver-… on that node",
                    node.name, server.unready
                )
            })
        })
    }),
};
