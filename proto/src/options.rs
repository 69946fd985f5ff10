//! Defines the general options of an upgrade, each in one entry.
//!
//! An option appears in the stored [`Policy`](crate::plan::Policy), in `UpgradePlan` documents, on
//! the command line and in JSON output. These forms cannot share one Rust type. Documents and flags
//! must refuse invalid values, but a stored plan must stay readable in every later version. So each
//! form is generated from the list in this file.

/// Passes the list of options to the macro `$generate`.
///
/// An entry starts with the option's description, name, type and default. The description appears
/// in `--help`, in the JSON schema and in the reference. These settings follow:
///
/// | setting | content | where it is used |
/// |---|---|---|
/// | `stored` | serde's attributes | `proto/src/flat_policy.rs` |
/// | `document` | the type that validates the value, then serde's attributes | `coordinator/document/src/spec.rs` |
/// | `flag` | clap's attributes | `coordinator/src/cli/general_options.rs` |
/// | `output` (optional) | serde's attributes for `-o json` | `coordinator/view/src/policy.rs` |
///
/// Hashes identify stored plans and watched documents. To keep these hashes, do not reorder the
/// entries, and give each new entry `skip_serializing_if = "is_default"` in `stored` and `document`.
#[macro_export]
macro_rules! general_options {
    ($generate:ident) => {
        $generate! {
            /// The flags that `plan`, `apply` and `replace` share.
            SharedArgs {
                /// Time limit for the drain of a node. If pods are left after that, the drain fails.
                /// The limit starts again when the next pod of a workload gets its turn. It also
                /// limits the wait until the node's workloads have recovered.
                drain_timeout_seconds: u32 = 600,
                    stored(),
                    document(Seconds),
                    flag(
                        long = "drain-timeout", value_name = "DURATION", default_value = "10m",
                        value_parser = parse_seconds
                    ),
                    output(rename = "drain_timeout_s");

                /// Delete pods that no controller would recreate. Without this option, the drain of
                /// a node with such pods fails.
                delete_unmanaged_pods: bool = false,
                    stored(),
                    document(Boolean),
                    flag(long);

                /// Delete pods with emptyDir volumes; the data in these volumes is lost. Without
                /// this option, the drain of a node with such pods fails.
                delete_empty_dir_data: bool = false,
                    stored(),
                    document(Boolean),
                    flag(long);

                /// Ignore errors of these kubeadm preflight checks, such as `CoreDNSMigration` or
                /// `Swap`.
                ignore_preflight_errors: Vec<String> = Vec::new(),
                    stored(),
                    document(Vec<PreflightCheck>: list),
                    flag(long, value_name = "CHECK,…", value_delimiter = ',');

                /// Evict all pods of a node at once, like `kubectl drain`. Without this option,
                /// the pods of a workload leave in turn, and a node is done only when its
                /// workloads have recovered.
                plain_drain: bool = false,
                    stored(skip_serializing_if = "is_default"),
                    document(Boolean, skip_serializing_if = "is_default"),
                    flag(long);

                /// Let the pods of Jobs finish before they are evicted, if they have these labels,
                /// such as `app=backup`. Repeat the option to give several selectors.
                wait_for_jobs: Vec<String> = Vec::new(),
                    stored(skip_serializing_if = "is_default"),
                    document(Vec<SelectorText>: list, skip_serializing_if = "is_default"),
                    flag(long, value_name = "SELECTOR");

                /// How long a drain waits for Jobs to finish. After that, it evicts their pods.
                /// Without this option, the limit is one hour.
                job_timeout_seconds: Option<u32> = None,
                    stored(skip_serializing_if = "is_default"),
                    document(Option<Seconds>: option, skip_serializing_if = "is_default"),
                    flag(long = "job-timeout", value_name = "DURATION", value_parser = parse_seconds),
                    output(rename = "job_timeout_s");

                /// If a Deployment has one replica, start its new pod before the old one is
                /// evicted. Both pods run for a moment, as in a rolling update.
                new_pod_first: bool = false,
                    stored(skip_serializing_if = "is_default"),
                    document(Boolean, skip_serializing_if = "is_default"),
                    flag(long);
            }

            /// The flags that only `plan` and `apply` use.
            UpgradeArgs {
                /// Allow the upgrade even if these gates (such as api-outage) are closed. `liftlock
                /// gates` lists the gates.
                accepted: Vec<String> = Vec::new(),
                    stored(),
                    document(Vec<GateName>: list),
                    flag(long = "accept", value_name = "NAME,…", value_delimiter = ',');

                /// What to do when the upgrade of a node has failed: halt (upgrade no other node),
                /// roll-back-node (roll back the failed node, then halt) or roll-back-cluster (roll
                /// back every changed node).
                on_failure: OnFailure = OnFailure::Halt,
                    stored(),
                    document(OnFailureName),
                    flag(long, value_name = "POLICY", default_value_t);

                /// Replace the whole operating system of each node. The command that does this is
                /// set in the section `redeploy` of the node's /etc/liftlock/agent.toml. Protected
                /// paths are kept; `liftlock protect show` lists them.
                redeploy: bool = false,
                    stored(skip_serializing_if = "is_default"),
                    document(Boolean),
                    flag(long);

                /// In an upgrade over several minor versions, let workers skip the intermediate
                /// versions. A worker still gets an intermediate version in two cases: the version
                /// catalogue requires that version, or the worker's kubelet would otherwise be too
                /// old for the control planes.
                workers_skip_stops: bool = false,
                    stored(skip_serializing_if = "is_default"),
                    document(Boolean),
                    flag(long);

                /// Upgrade these control planes without a drain, for example the only node of a
                /// cluster. Their pods stay, and the new kubelet may restart them.
                no_drain: Vec<String> = Vec::new(),
                    stored(skip_serializing_if = "is_default"),
                    document(Vec<String>, skip_serializing_if = "is_default"),
                    flag(long, value_name = "NODE,…", value_delimiter = ',');

                /// For how many days after its end `liftlock undo` can undo this upgrade. Without
                /// this option, the time is seven days.
                undo_days: Option<u32> = None,
                    stored(skip_serializing_if = "is_default"),
                    document(Option<Count>: option, skip_serializing_if = "is_default"),
                    flag(long, value_name = "DAYS"),
                    output(skip_serializing_if = "is_default");
            }

            /// The flags that `plan`, `apply` and `maintain` share.
            SystemArgs {
                /// Upgrade containerd or CRI-O to this version, such as 2.1, 2.1.4 or latest. A node
                /// that has this version or a later one keeps it. If the new runtime does not work,
                /// the old one comes back.
                runtime: WantedRuntime = WantedRuntime::Present,
                    stored(skip_serializing_if = "is_default"),
                    document(RuntimeVersion, skip_serializing_if = "is_default"),
                    flag(long, value_name = "VERSION", default_value = "", hide_default_value = true),
                    output(skip_serializing_if = "is_default");

                /// Install the updates of each node's system, except those of Kubernetes, the
                /// container runtime and Liftlock. This cannot be undone.
                system_updates: bool = false,
                    stored(skip_serializing_if = "is_default"),
                    document(Boolean, skip_serializing_if = "is_default"),
                    flag(long),
                    output(skip_serializing_if = "is_default");

                /// Reboot each node while it is drained: never, if-needed (if its system asks for
                /// it) or always.
                reboot: RebootPolicy = RebootPolicy::Never,
                    stored(skip_serializing_if = "is_default"),
                    document(RebootName, skip_serializing_if = "is_default"),
                    flag(long, value_name = "WHEN", default_value_t),
                    output(skip_serializing_if = "is_default");
            }
        }
    };
}
