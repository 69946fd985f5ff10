//! Defines a plan. A plan lists the nodes in the order of their upgrade, and the steps for each
//! node.

use serde::{Deserialize, Serialize};

use crate::blocked::OnBlocked;
use crate::control_planes::ControlPlanes;
use crate::convert::{MessageError, is_default, same_variants};
use crate::maintenance::{Maintenance, RebootPolicy, WantedRuntime};
use crate::name::{NodeName, PlanId};
use crate::node_hooks::NodeHooks;
use crate::packages::PackageSource;
use crate::step::Step;
use crate::version::KubernetesVersion;
use crate::workers::{Place, PlannedPool, Workers};
use crate::{general_options, named, same_fields, v1};

named! {
    /// The role of a node in a plan.
    #[derive(PartialOrd, Ord, Hash)]
    pub enum Role {
        /// The first control plane to be upgraded. It runs `kubeadm upgrade apply`.
        FirstControlPlane = "first-control-plane",
        /// A control plane other than the first one. It runs `kubeadm upgrade node`, which upgrades
        /// its static pods and etcd.
        ControlPlane = "control-plane",
        /// A worker. It runs `kubeadm upgrade node`.
        Worker = "worker",
    }
}

named! {
    /// The purpose of a lease.
    #[derive(Default)]
    pub enum Purpose {
        /// The lease is for running the plan's steps, not for undoing them.
        #[default]
        Raise = "raise",
        /// The lease is for a rollback: the agent undoes the plan's steps in reverse order.
        RollBack = "roll-back",
    }
}

named! {
    /// What happens after a node has failed permanently, with no attempts left.
    #[derive(Default)]
    pub enum OnFailure {
        /// No further lease is granted until an operator orders a retry, a rollback or an abort.
        #[default]
        Halt = "halt",
        /// The failed node is rolled back. Then the rollout waits for an operator.
        RollBackNode = "roll-back-node",
        /// All changed nodes are rolled back, in the reverse order of their upgrade.
        RollBackCluster = "roll-back-cluster",
    }
}

/// Defines [`Policy`], with a field for each option in `options.rs`.
macro_rules! define_policy {
    ($(#[$about:meta] $Group:ident {$(
        $(#[$doc:meta])+
        $name:ident: $Type:ty = $default:expr,
            stored $stored:tt, document $document:tt, flag $flag:tt $(, output $output:tt)?;
    )+})+) => {
        /// The operator's settings for an upgrade. They are fixed before the rollout starts.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(try_from = "crate::flat_policy::Policy", into = "crate::flat_policy::Policy")]
        pub struct Policy {
            /// What the operator has asked for.
            pub kind: PlanKind,
            $($($(#[$doc])+ pub $name: $Type,)+)+
            /// How workers are upgraded.
            pub workers: Workers,
            /// The settings for upgrading the control planes.
            pub control_planes: ControlPlanes,
            /// What happens if disruption budgets block the drain of a worker.
            pub on_blocked: OnBlocked,
            /// The hooks that each node calls before and after its upgrade.
            pub node_hooks: NodeHooks,
            /// The coordinator sets this number if the same plan may have run before. Each run then
            /// has its own ID, and so its own backups, marks and journals.
            pub generation: u32,
        }

        impl Default for Policy {
            fn default() -> Self {
                Self {
                    kind: PlanKind::Upgrade,
                    $($($name: $default,)+)+
                    workers: Workers::default(),
                    control_planes: ControlPlanes::default(),
                    on_blocked: OnBlocked::default(),
                    node_hooks: NodeHooks::default(),
                    generation: 0,
                }
            }
        }
    };
}
general_options!(define_policy);

/// What an operator has asked for. All plans of a path have the same kind.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum PlanKind {
    /// The cluster gets a later version of Kubernetes.
    #[default]
    Upgrade,
    /// The cluster returns to the version before its last upgrade.
    Undo {
        /// The version that the cluster leaves.
        from: KubernetesVersion,
    },
    /// Nodes get a runtime, updates, a reboot or certificates. Kubernetes keeps its version.
    Maintenance(Maintenance),
    /// One machine takes the place of another. Kubernetes keeps its version.
    Replacement(Replacement),
}

impl PlanKind {
    /// Whether this is [`Self::Upgrade`].
    pub fn is_upgrade(&self) -> bool {
        matches!(self, Self::Upgrade)
    }

    /// Whether this is [`Self::Undo`].
    pub fn is_undo(&self) -> bool {
        matches!(self, Self::Undo { .. })
    }

    /// Whether this is [`Self::Maintenance`].
    pub fn is_maintenance(&self) -> bool {
        matches!(self, Self::Maintenance(_))
    }

    /// The two machines of a [`Self::Replacement`].
    pub fn replacement(&self) -> Option<&Replacement> {
        if let Self::Replacement(replacement) = self { Some(replacement) } else { None }
    }

    /// What a node is once a plan of this kind has changed it in place, such as `upgraded`.
    pub fn done_as(&self) -> &'static str {
        match self {
            Self::Upgrade | Self::Replacement(_) => "upgraded",
            Self::Undo { .. } => "downgraded",
            Self::Maintenance(_) => "maintained",
        }
    }
}

/// The replacement of one machine with another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Replacement {
    /// The node that leaves the cluster.
    pub old: NodeName,
    /// The machine that joins the cluster. Enrol its agent first. `liftlock nodes` then lists the
    /// machine as "not joined", because it is not in the cluster yet.
    pub with: NodeName,
}

/// One node of a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PlannedNode {
    /// The Kubernetes Node's name.
    pub name: NodeName,
    /// The role of the node.
    pub role: Role,
    /// The steps that prepare the node, such as downloads. All nodes run these steps at the same
    /// time, before the first lease. The steps do not disturb the node.
    pub prepare: Vec<Step>,
    /// Steps that run in this order under the node's lease.
    pub steps: Vec<Step>,
    /// The pool and zone of a worker. `None` for control planes and in plans without pools.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<Place>,
    /// Where the node's packages come from.
    #[serde(default, skip_serializing_if = "is_default")]
    pub packages: PackageSource,
}

/// An upgrade of one cluster by at most one minor version. A plan never changes and is identified
/// by its hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Plan {
    /// The plan's id, which is derived from its hash.
    pub id: PlanId,
    /// SHA-256 of all other fields, in lower-case hexadecimal.
    pub hash: String,
    /// The version from which the upgrade starts. Normally this is the lowest version among the
    /// control planes. If the plan upgrades only workers, it is the lowest version among all nodes.
    pub from_version: KubernetesVersion,
    /// The target version.
    pub to_version: KubernetesVersion,
    /// The nodes, in the order in which they get their leases.
    pub nodes: Vec<PlannedNode>,
    /// The operator's settings for this upgrade.
    pub policy: Policy,
    /// The worker pools, in upgrade order. Empty if the workers are upgraded one at a time, sorted
    /// by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<PlannedPool>,
}

impl Policy {
    /// Returns whether the operator allows the upgrade even if the gate `gate` is closed. Gate
    /// names are compared case-insensitively.
    pub fn accepts(&self, gate: &str) -> bool {
        self.accepted.iter().any(|accepted| accepted.eq_ignore_ascii_case(gate))
    }

    /// Whether every node keeps its machine and its operating system.
    pub fn is_in_place(&self) -> bool {
        !self.redeploy
            && self.kind.replacement().is_none()
            && self.workers.strategy.is_in_place()
            && self.control_planes.strategy.is_in_place()
    }

    /// This policy without the numbers that a coordinator sets.
    #[must_use]
    pub fn as_asked(&self) -> Self {
        let mut asked = Self { generation: 0, ..self.clone() };
        if let PlanKind::Maintenance(maintenance) = &mut asked.kind {
            maintenance.number = 0;
        }
        asked
    }

    /// Whether the operator wants this node to be upgraded without a drain.
    pub fn skips_drain(&self, node: &NodeName) -> bool {
        self.no_drain.iter().any(|name| name.eq_ignore_ascii_case(node.as_str()))
    }
}

impl Role {
    /// Whether the node runs static control-plane pods.
    pub fn is_control_plane(self) -> bool {
        self != Self::Worker
    }
}

same_variants! {
    Role { FirstControlPlane, ControlPlane, Worker }, or "the gRPC message contains an unknown node role"
    Purpose { Raise, RollBack }, or "the gRPC message contains a lease with an unknown purpose"
    OnFailure { Halt, RollBackNode, RollBackCluster }
}

same_fields! {
    Plan { id, hash, from_version, to_version, nodes: list, policy: nested, pools: list }
    PlannedNode { name, role, prepare: list, steps: list, place: option, packages: nested }
    Replacement { old, with }
}

/// Converts steps from their protobuf messages. Fails if this version of Liftlock does not know one
/// of the steps.
pub fn steps(messages: Vec<v1::Step>) -> Result<Vec<Step>, MessageError> {
    messages.into_iter().map(TryInto::try_into).collect()
}
