//! Gates that are checked only when a plan is requested, by the code that needs the condition. Most
//! depend on the plan's settings, so `liftlock gates` cannot show them.

use super::{Acceptable, Gate, GateCheck, When};

/// Defines the gates together with their list, so that the list cannot lack one.
macro_rules! gates {
    ($($GATE:ident = $name:literal, $acceptable:ident, $about:literal;)+) => {
        $(
            #[doc = concat!("The gate `", $name, "`.")]
            pub static $GATE: Gate = Gate {
                name: $name,
                about: $about,
                acceptable: Acceptable::$acceptable,
                when: When::Before,
                check: GateCheck::Elsewhere,
            };
        )+

        /// All gates of this module.
        pub static ALL: &[&Gate] = &[$(&$GATE),+];
    };
}

gates! {
    AGENT_SILENT = "agent-silent", Never,
        "every connected agent reports the state of its node in time";
    CATALOGUE_UNREAD = "catalogue-unread", Never,
        "the version catalogue can be read, if one is configured";
    CLUSTER_SIZE = "cluster-size", Never,
        "the cluster has at most 6,000 Nodes";
    SKIPPED_MINOR = "skipped-minor", Never,
        "no plan skips a minor version";
    UNKNOWN_CONSENT = "unknown-consent", Never,
        "`--accept` names only gates that can be accepted";
    PREFLIGHT_NAME = "preflight-name", Never,
        "`--ignore-preflight-errors` has only valid names of checks";
    DRAIN_TIMEOUT = "drain-timeout", Never,
        "the drain timeout is longer than 0 s";
    DRAIN_OPTIONS = "drain-options", Never,
        "the options for drains fit each other, the nodes and their agents";
    DRAIN_WILL_HALT = "drain-will-halt", Always,
        "the forecast expects no drain that halts the rollout";
    REMOVED_API_IN_MANIFEST = "removed-api-in-manifest", Always,
        "no Helm release and no last-applied annotation has an API version that the upgrade removes";
    CHART_KUBE_VERSION = "chart-kube-version", Always,
        "the `kubeVersion` of every Helm release's chart allows the target version";
    STRATEGY = "strategy", Never,
        "the strategies fit the other settings, the cluster and the catalogue";
    MAX_UNAVAILABLE = "max-unavailable", Never,
        "`maxUnavailable` is valid, and leaves a node that accepts pods";
    FAILURE_BUDGET = "failure-budget", Never,
        "`failureBudget` is not combined with a rollback on failure";
    POOL_NAME = "pool-name", Never,
        "every pool has a valid name of its own";
    POOL_SELECTOR = "pool-selector", Never,
        "every pool has a valid selector";
    POOL_EMPTY = "pool-empty", Never,
        "every pool has a worker";
    LABELS_UNKNOWN = "labels-unknown", Never,
        "the labels that the pools' selectors need are known";
    WINDOW_TOO_SHORT = "window-too-short", Never,
        "a maintenance window is long enough to upgrade a node";
    ALERTS_NOT_CONFIGURED = "alerts-not-configured", Never,
        "a Prometheus is configured if `spec.alerts` is set";
    UNKNOWN_HOOK = "unknown-hook", Never,
        "every hook is defined on the machine that must run it";
    HOOK_REFUSED = "hook-refused", Never,
        "the nodes can run their hooks";
    HOOK_URL = "hook-url", Never,
        "the coordinator's configuration allows the URL of every hook";
    HOOKS_WITHOUT_POOLS = "hooks-without-pools", Never,
        "the plan has pools if it has hooks for pools";
    ADDONS_REFUSED = "addons-refused", Never,
        "the API server accepts the add-on manifests of the first stop";
    REHEARSAL = "rehearsal", Always,
        "the target's programs accept the settings and the data in a rehearsal. Accepting it skips the rehearsal";
    UNDO = "undo", Never,
        "an undo is for the last upgrade, and changes the nodes in place";
    UNDO_EXPIRED = "undo-expired", Always,
        "the time in which the last upgrade can be undone has not ended";
    DATA_LOSS = "data-loss", Always,
        "before an undo, the earlier API server reads every object and field in a copy of the data";
    MAINTENANCE = "maintenance", Never,
        "the maintenance of nodes fits the other settings, and the selected nodes exist and are fit for it";
    AGENT_TOO_OLD = "agent-too-old", Never,
        "the agents know every step of the plan";
    REDEPLOY_NOT_CONFIGURED = "redeploy-not-configured", Never,
        "every node is configured for `--redeploy`";
    REDEPLOY_REFUSED = "redeploy-refused", Never,
        "every node can use its configuration for `--redeploy`";
    NO_SUCH_NODE = "no-such-node", Never,
        "a node that is replaced is in the cluster";
    NODE_IS_GONE = "node-is-gone", Always,
        "a node that is replaced is Ready or has a connected agent";
    NO_FRESH_NODE = "no-fresh-node", Never,
        "the new machines have connected agents and are in no cluster";
    NODE_NAME_TAKEN = "node-name-taken", Never,
        "no other Node has the name of a new machine";
    NO_OTHER_CONTROL_PLANE = "no-other-control-plane", Never,
        "a working control plane stays to add and remove nodes";
    VERSION = "version", Never,
        "a new node gets the version that the cluster runs";
    CONTROL_PLANE_BEHIND = "control-plane-behind", Never,
        "every API server that stays runs the cluster's version";
    WAY_IN = "way-in", Never,
        "no kubelet that stays connects to the API server of a node that leaves";
    UNREADABLE_PLAN = "unreadable-plan", Never,
        "Liftlock can compute the plan's ID";
}

/// The gate `workloads-worse`. It compares with the start of the rollout, so it never refuses a plan.
pub static WORKLOADS_WORSE: Gate = Gate {
    name: "workloads-worse",
    about: "no Deployment, StatefulSet or DaemonSet has lost ready pods since the rollout started (not \
            shown by `liftlock gates`)",
    acceptable: Acceptable::Always,
    when: When::Between,
    check: GateCheck::Elsewhere,
};

/// The gate `health-checks`. It refuses a plan only if a check could never pass.
pub static HEALTH_CHECKS: Gate = Gate {
    name: "health-checks",
    about: "the checks in `spec.healthChecks` pass (not shown by `liftlock gates`)",
    acceptable: Acceptable::Never,
    when: When::Between,
    check: GateCheck::Elsewhere,
};

/// The gate `kured-lock`. It never refuses a plan.
pub static KURED_LOCK: Gate = Gate {
    name: "kured-lock",
    about: "kured reboots no node, and cannot start to (not shown by `liftlock gates`)",
    acceptable: Acceptable::Always,
    when: When::Between,
    check: GateCheck::Elsewhere,
};

/// The gates that have a state only during a rollout.
pub static OF_ROLLOUTS: [&Gate; 3] = [&WORKLOADS_WORSE, &HEALTH_CHECKS, &KURED_LOCK];
