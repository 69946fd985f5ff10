//! How workers reach the target version: in place, or by replacement with other machines.

use crate::convert::same_variants;
use crate::named;
use crate::plan::PlannedNode;
use crate::step::Step;

named! {
    /// How workers reach the target version.
    #[derive(Default)]
    pub enum Strategy {
        /// Each worker is upgraded in place.
        #[default]
        InPlace = "in-place",
        /// New machines join the cluster with the target version, and old workers leave it. Only a
        /// few workers are replaced at a time.
        Surge = "surge",
        /// All new machines join the cluster with the target version, and all pods move to them.
        /// The old workers leave after the new ones have run for some time.
        BlueGreen = "blue-green",
    }
}

same_variants! { Strategy { InPlace, Surge, BlueGreen } }

impl Strategy {
    /// Whether workers are upgraded in place, which is the default.
    pub fn is_in_place(&self) -> bool {
        *self == Self::InPlace
    }
}

named! {
    /// What a plan does with a node, such as upgrading it or removing it from the cluster. The
    /// value is derived from the node's steps. The coordinator's hooks receive it in
    /// `LIFTLOCK_PART`.
    #[derive(PartialOrd, Ord, Default)]
    pub enum Part {
        /// The node is upgraded in place.
        #[default]
        Raise = "raise",
        /// The machine joins the cluster.
        Join = "join",
        /// The node's pods move to other nodes. The node stays in the cluster, cordoned.
        Empty = "empty",
        /// The node leaves the cluster.
        Leave = "leave",
        /// The node is a control plane that stays in the cluster while other nodes are replaced. It
        /// assists the replacement in one of two ways. Either it takes a snapshot of etcd before
        /// new machines join, or it removes the etcd members and Nodes of machines that have left.
        End = "end",
        /// The node is a control plane on which the plan upgrades only etcd.
        UpgradeEtcd = "upgrade-etcd",
    }
}

impl Part {
    /// Whether the node is upgraded in place, which is the default.
    pub fn is_raise(&self) -> bool {
        *self == Self::Raise
    }
}

impl PlannedNode {
    /// Returns what the plan does with this node: for example, the node is upgraded, joins the
    /// cluster or leaves it.
    pub fn part(&self) -> Part {
        let has = |wanted: fn(&Step) -> bool| self.steps.iter().any(wanted);
        if has(|step| matches!(step, Step::KubeadmJoin { .. })) {
            Part::Join
        } else if has(|step| matches!(step, Step::KubeadmReset { .. })) {
            Part::Leave
        } else if has(|step| matches!(step, Step::DeleteNode { .. } | Step::RemoveEtcdMember { .. })) {
            Part::End
        } else if has(|step| matches!(step, Step::UpgradeEtcd { .. })) {
            Part::UpgradeEtcd
        } else if matches!(self.steps.last(), Some(Step::Drain { .. })) {
            Part::Empty
        } else if matches!(self.steps.last(), Some(Step::BackUpNode { .. })) {
            Part::End
        } else {
            Part::Raise
        }
    }
}
