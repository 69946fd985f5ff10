//! The fields of a document that say how workers are upgraded or replaced.

use liftlock_proto::blocked::{NodePolicy, OnBlocked};
use liftlock_proto::convert::is_default;
use liftlock_proto::same_fields;
use liftlock_proto::strategy::Strategy;
use liftlock_proto::workers::{Canary, Pool, SOAK_SECONDS, Share, Workers};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::schema;
use super::values::{Boolean, Count, ObjectName, PoolName, SelectorText};

/// How workers are upgraded or replaced: the fields of [`Workers`]. Each value is checked while it
/// is parsed. By default, workers are upgraded one at a time, in the order of their names.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct WorkersSpec {
    /// How many workers of a pool may be unavailable at once: a number such as 2, or a percentage
    /// of the pool such as "20%". A percentage is rounded down, but allows at least one worker.
    /// Workers that have failed, are not Ready or were cordoned outside Liftlock also count as
    /// unavailable. Workers are upgraded zone by zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::share")]
    pub max_unavailable: Option<Share>,
    /// The number of failed workers that the upgrade tolerates. If more workers fail, no further
    /// node is upgraded.
    pub failure_budget: Count,
    /// The default canary settings for all pools. Canaries are the workers that are upgraded first.
    /// A pool can override these settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canary: Option<CanarySpec>,
    /// The pools, in the order of the upgrade. A worker belongs to the first pool that selects it.
    /// Workers that no pool selects are in the last pool, `others`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<PoolSpec>,
    /// Settings for individual workers. They override the settings of pools and of the policy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeSpec>,
    /// `in-place`: the workers are upgraded and stay in the cluster. `surge`: new machines replace
    /// the workers, a few at a time. `blue-green`: all new machines join first; all old workers
    /// leave after a waiting period (`soakSeconds`).
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "String", extend("enum" = Strategy::ALL))]
    pub strategy: Strategy,
    /// With `surge`: how many new machines join at a time. Give a number such as 2, or a percentage
    /// of the workers such as "20%" (rounded down, at least one). After these machines have joined,
    /// the same number of old workers leaves. Default: 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::share")]
    pub max_surge: Option<Share>,
    /// The machines that join the cluster, in the order listed. Applies to `surge` and
    /// `blue-green`.
    ///
    /// Default: every machine that has a connected agent but has not joined yet, sorted by name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<String>,
    /// With `blue-green`: how long the new nodes are observed before the old ones leave, in
    /// seconds. Default: 600.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub soak_seconds: Option<Count>,
}

/// The canaries of a pool. These workers are upgraded first, one at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CanarySpec {
    /// The number of canary workers; 0 means none.
    pub nodes: Count,
    /// How long to observe the canary workers before the pool's other workers are upgraded, in
    /// seconds.
    #[serde(default = "soak")]
    pub soak_seconds: Count,
}

fn soak() -> Count {
    SOAK_SECONDS.into()
}

/// A pool: a group of workers that share their upgrade settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PoolSpec {
    /// The pool's name. It must be unique.
    pub name: PoolName,
    /// The label selector for the pool's workers, in the syntax of `kubectl -l`, such as
    /// `pool=gpu,tier in (a,b),!legacy`.
    pub selector: SelectorText,
    /// Overrides `workers.maxUnavailable` for this pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::share")]
    pub max_unavailable: Option<Share>,
    /// Overrides `workers.canary` for this pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<CanarySpec>,
    /// Pause the rollout after this pool, until `liftlock resume`.
    #[serde(default)]
    pub pause_after: Boolean,
    /// Overrides `policy.onBlocked` for the workers of this pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend("enum" = OnBlocked::ALL))]
    pub on_blocked: Option<OnBlocked>,
}

/// Settings for one worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NodeSpec {
    /// The Node's name.
    #[serde(deserialize_with = "super::values::object_name")]
    #[schemars(with = "ObjectName")]
    pub name: String,
    /// What to do when disruption budgets block the drain of this worker.
    #[schemars(with = "String", extend("enum" = OnBlocked::ALL))]
    pub on_blocked: OnBlocked,
}

same_fields! {
    WorkersSpec = Workers {
        max_unavailable, failure_budget, canary: option, pools: list, nodes: list, strategy, max_surge, with,
        soak_seconds: option
    }
    CanarySpec = Canary { nodes, soak_seconds }
    PoolSpec = Pool { name, selector, max_unavailable, canary: option, pause_after, on_blocked }
    NodeSpec = NodePolicy { name, on_blocked }
}
