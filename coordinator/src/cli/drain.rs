//! Options for draining nodes, shared by several subcommands.

use clap::Args;
use liftlock_proto::plan::Policy;

use crate::cli::duration::parse_seconds;

/// Options for draining nodes. Several subcommands share them.
#[derive(Debug, Args)]
pub struct DrainArgs {
    /// Time limit for the drain of a node, such as 90s or 10m. If pods are left after that, the
    /// drain fails.
    #[arg(long, help_heading = "Policy", value_name = "DURATION", default_value = "10m", value_parser = parse_seconds)]
    drain_timeout: u32,
    /// Delete pods that no controller would recreate. Without this option, the drain of a node with
    /// such pods fails.
    #[arg(long, help_heading = "Policy")]
    delete_unmanaged_pods: bool,
    /// Delete pods with emptyDir volumes; the data in these volumes is lost. Without this option,
    /// the drain of a node with such pods fails.
    #[arg(long, help_heading = "Policy")]
    delete_empty_dir_data: bool,
    /// Ignore errors of these kubeadm preflight checks, such as `CoreDNSMigration` or `Swap`.
    #[arg(long, help_heading = "Policy", value_name = "CHECK,…", value_delimiter = ',')]
    ignore_preflight_errors: Vec<String>,
}

impl DrainArgs {
    /// Makes a policy from these options. All other fields have their default values.
    pub(super) fn policy(&self) -> Policy {
        Policy {
            drain_timeout_seconds: self.drain_timeout,
            delete_unmanaged_pods: self.delete_unmanaged_pods,
            delete_empty_dir_data: self.delete_empty_dir_data,
            ignore_preflight_errors: self.ignore_preflight_errors.clone(),
            ..Policy::default()
        }
    }
}
