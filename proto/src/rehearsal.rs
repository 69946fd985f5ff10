//! What agents and the coordinator must agree on about the rehearsal of an upgrade.

use crate::etcd_release::EtcdRelease;
use crate::plan::Role;
use crate::step::Step;
use crate::v1::{RehearsalCheck, RehearsalVerdict, UpgradeRehearsal};
use crate::version::KubernetesVersion;

/// The subject of the only check of a rehearsal that could not start.
pub const ALL: &str = "all";
/// The subject of the API server's check.
pub const API_SERVER: &str = "kube-apiserver";
/// The subject of the check that reads a copy of etcd's data.
pub const STORED_OBJECTS: &str = "stored-objects";
/// The subject of the kubelet's check.
pub const KUBELET: &str = "kubelet";

/// What a node rehearses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    /// The node's role. Only the first control plane rehearses what all nodes share.
    pub role: Role,
    /// The Kubernetes version after the plan.
    pub version: KubernetesVersion,
    /// The new release of etcd, if the plan upgrades only etcd.
    pub only_etcd: Option<EtcdRelease>,
}

impl Target {
    /// The target of a node with these preparation steps. `None` if the node is not upgraded in
    /// place: a machine that joins has no settings yet.
    pub fn of(prepare: &[Step]) -> Option<Self> {
        let role = prepare.iter().find_map(|step| match step {
            Step::MeasureSpace { role } => Some(*role),
            _ => None,
        })?;
        prepare.iter().find_map(|step| match *step {
            Step::PullImages { version, .. } => Some(Self { role, version, only_etcd: None }),
            Step::PullEtcdImage { version, release } => {
                Some(Self { role, version, only_etcd: Some(release) })
            }
            _ => None,
        })
    }
}

impl RehearsalCheck {
    /// A check without a blamed setting and without changes.
    pub fn new(subject: &str, verdict: RehearsalVerdict, text: impl Into<String>) -> Self {
        Self { subject: subject.to_owned(), verdict: verdict.into(), text: text.into(), ..Self::default() }
    }
}

impl UpgradeRehearsal {
    /// The result for a node that could rehearse nothing.
    pub fn none(why: impl Into<String>) -> Self {
        Self { checks: vec![RehearsalCheck::new(ALL, RehearsalVerdict::NotRehearsed, why)], duration_ms: 0 }
    }

    /// The result for a node whose agent does not know rehearsals.
    pub fn of_older_agent() -> Self {
        Self::none("the agent is too old to rehearse. Hint: Run `liftlock upgrade-agents`")
    }
}
