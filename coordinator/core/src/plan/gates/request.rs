//! Gates that are checked only when a plan is requested, by the code that needs the condition. Most
//! depend on the plan's settings, so `liftlock gates` cannot show them.

use super::Occasion::{Check, Maintenance, Renewal, Replacement, Undo, Upgrade};
use super::{Acceptable, Gate, GateCheck, Needs, When};

/// Defines the gates together with their list, so that the list cannot lack one.
macro_rules! gates {
    ($($GATE:ident = $name:literal, $acceptable:ident, $occasions:expr, $about:literal;)+) => {
        $(
            #[doc = concat!("The gate `", $name, "`.")]
            pub static $GATE: Gate = Gate {
                name: $name,
                about: $about,
                occasions: &$occasions,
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
    AGENT_SILENT = "agent-silent", Never, [Upgrade, Undo, Maintenance, Renewal, Replacement],
        "every connected agent reports the state of its node in time";
    CATALOGUE_UNREAD = "catalogue-unread", Never, [Upgrade, Undo, Maintenance, Renewal, Replacement],
        "the version catalogue can be read, if one is configured";
    CLUSTER_SIZE = "cluster-size", Never, [Upgrade, Undo, Maintenance, Renewal, Replacement],
        "the cluster has at most 6,000 Nodes";
    SKIPPED_MINOR = "skipped-minor", Never, [Upgrade],
        "no plan skips a minor version";
    UNKNOWN_CONSENT = "unknown-consent", Never, [Upgrade, Undo, Maintenance, Renewal, Replacement],
        "`--accept` names only gates that can be accepted";
    PREFLIGHT_NAME = "preflight-name", Never, [Upgrade, Undo, Maintenance, Renewal, Replacement],
        "`--ignore-preflight-errors` has only valid names of checks";
    DRAIN_TIMEOUT = "drain-timeout", Never, [Upgrade, Undo, Maintenance, Renewal, Replacement],
        "the drain timeout is longer than 0 s";
    DRAIN_OPTIONS = "drain-options", Never, [Upgrade, Undo, Maintenance, Renewal, Replacement],
        "the options for drains fit each other, the nodes and their agents";
    DRAIN_WILL_HALT = "drain-will-halt", Always, [Upgrade, Undo, Maintenance, Replacement],
        "the forecast expects no drain that halts the rollout";
    REMOVED_API_IN_MANIFEST = "removed-api-in-manifest", Always, [Upgrade, Check(Needs::Manifests)],
        "no Helm release and no last-applied annotation has an API version that the upgrade removes";
    CHART_KUBE_VERSION = "chart-kube-version", Always, [Upgrade, Check(Needs::Manifests)],
        "the `kubeVersion` of every Helm release's chart allows the target version";
    ADD_ON_BREAKS = "add-on-breaks", Always, [Upgrade, Check(Needs::AddOns)],
        "the upgrade is not known to break an add-on";
    STRATEGY = "strategy", Never, [Upgrade, Undo, Maintenance, Renewal],
        "the strategies fit the other settings, the cluster and the catalogue";
    MAX_UNAVAILABLE = "max-unavailable", Never, [Upgrade, Undo, Maintenance, Renewal],
        "`maxUnavailable` is valid, and leaves a node that accepts pods";
    FAILURE_BUDGET = "failure-budget", Never, [Upgrade, Undo, Maintenance, Renewal],
        "`failureBudget` is not combined with a rollback on failure";
    POOL_NAME = "pool-name", Never, [Upgrade, Undo, Maintenance, Renewal],
        "every pool has a valid name of its own";
    POOL_SELECTOR = "pool-selector", Never, [Upgrade, Undo, Maintenance, Renewal],
        "every pool has a valid selector";
    POOL_EMPTY = "pool-empty", Never, [Upgrade, Undo, Maintenance, Renewal],
        "every pool has a worker";
    LABELS_UNKNOWN = "labels-unknown", Never, [Upgrade, Undo, Maintenance, Renewal],
        "the labels that the pools' selectors need are known";
    WINDOW_TOO_SHORT = "window-too-short", Never, [Upgrade, Undo, Maintenance, Renewal, Replacement],
        "a maintenance window is long enough to upgrade a node";
    ALERTS_NOT_CONFIGURED = "alerts-not-configured", Never, [Upgrade, Undo, Maintenance, Renewal, Replacement],
        "a Prometheus is configured if `spec.alerts` is set";
    UNKNOWN_HOOK = "unknown-hook", Never, [Upgrade, Undo, Maintenance, Renewal, Replacement],
        "every hook is defined on the machine that must run it";
    HOOK_REFUSED = "hook-refused", Never, [Upgrade, Undo, Maintenance, Renewal],
        "the nodes can run their hooks";
    HOOK_URL = "hook-url", Never, [Upgrade, Undo, Maintenance, Renewal, Replacement],
        "the coordinator's configuration allows the URL of every hook";
    HOOKS_WITHOUT_POOLS = "hooks-without-pools", Never, [Upgrade, Undo, Maintenance, Renewal, Replacement],
        "the plan has pools if it has hooks for pools";
    ADDONS_REFUSED = "addons-refused", Never, [Upgrade, Undo],
        "the API server accepts the add-on manifests of the first stop";
    REHEARSAL = "rehearsal", Always, [Upgrade, Undo],
        "the target's programs accept the settings and the data in a rehearsal. Accepting it skips the rehearsal";
    UNDO = "undo", Never, [Undo],
        "an undo is for the last upgrade, and changes the nodes in place";
    UNDO_EXPIRED = "undo-expired", Always, [Undo],
        "the time in which the last upgrade can be undone has not ended";
    DATA_LOSS = "data-loss", Always, [Undo],
        "before an undo, the earlier API server reads every object and field in a copy of the data";
    MAINTENANCE = "maintenance", Never, [Upgrade, Undo, Maintenance, Renewal],
        "the maintenance of nodes fits the other settings, and the selected nodes exist and are fit for it";
    AGENT_TOO_OLD = "agent-too-old", Never, [Upgrade, Undo, Maintenance, Renewal],
        "the agents know every step of the plan";
    REDEPLOY_NOT_CONFIGURED = "redeploy-not-configured", Never, [Upgrade],
        "every node is configured for `--redeploy`";
    REDEPLOY_REFUSED = "redeploy-refused", Never, [Upgrade],
        "every node can use its configuration for `--redeploy`";
    NO_SUCH_NODE = "no-such-node", Never, [Upgrade, Replacement],
        "a node that is replaced is in the cluster";
    NODE_IS_GONE = "node-is-gone", Always, [Replacement],
        "a node that is replaced is Ready or has a connected agent";
    RUNS_COORDINATOR = "runs-coordinator", Always, [Replacement],
        "a node that is replaced does not run the coordinator";
    NO_FRESH_NODE = "no-fresh-node", Never, [Upgrade, Replacement],
        "the new machines have connected agents and are in no cluster";
    NODE_NAME_TAKEN = "node-name-taken", Never, [Upgrade, Replacement],
        "no other Node has the name of a new machine";
    NO_OTHER_CONTROL_PLANE = "no-other-control-plane", Never, [Upgrade, Replacement],
        "a working control plane stays to add and remove nodes";
    VERSION = "version", Never, [Upgrade, Replacement],
        "a new node gets the version that the cluster runs";
    CONTROL_PLANE_BEHIND = "control-plane-behind", Never, [Upgrade, Replacement],
        "every API server that stays runs the cluster's version";
    WAY_IN = "way-in", Never, [Upgrade, Replacement],
        "no kubelet that stays connects to the API server of a node that leaves";
    UNREADABLE_PLAN = "unreadable-plan", Never, [Upgrade, Undo, Maintenance, Renewal, Replacement],
        "Liftlock can compute the plan's ID";
}

/// The gate `workloads-worse`. It compares with the start of the rollout, so it never refuses a plan.
pub static WORKLOADS_WORSE: Gate = Gate {
    name: "workloads-worse",
    about: "no Deployment, StatefulSet or DaemonSet has lost ready pods since the rollout started (not \
            shown by `liftlock gates`)",
    occasions: &[Upgrade, Undo, Maintenance, Renewal, Replacement],
    acceptable: Acceptable::Always,
    when: When::Between,
    check: GateCheck::Elsewhere,
};

/// The gate `health-checks`. It refuses a plan only if a check could never pass.
pub static HEALTH_CHECKS: Gate = Gate {
    name: "health-checks",
    about: "the checks in `spec.healthChecks` pass (not shown by `liftlock gates`)",
    occasions: &[Upgrade, Undo, Maintenance, Renewal, Replacement],
    acceptable: Acceptable::Never,
    when: When::Between,
    check: GateCheck::Elsewhere,
};

/// The gate `kured-lock`. It never refuses a plan.
pub static KURED_LOCK: Gate = Gate {
    name: "kured-lock",
    about: "kured reboots no node, and cannot start to (not shown by `liftlock gates`)",
    occasions: &[Upgrade, Undo, Maintenance, Renewal, Replacement],
    acceptable: Acceptable::Always,
    when: When::Between,
    check: GateCheck::Elsewhere,
};

/// The gates that have a state only during a rollout.
pub static OF_ROLLOUTS: [&Gate; 3] = [&WORKLOADS_WORSE, &HEALTH_CHECKS, &KURED_LOCK];
