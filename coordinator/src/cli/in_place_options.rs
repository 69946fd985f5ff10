//! The options that `undo` and `maintain` share.

use std::path::PathBuf;

use clap::Args;
use liftlock_proto::plan::{OnFailure, Policy};
use liftlock_proto::v1::Conduct;
use liftlock_proto::workers::{Share, Workers};

use crate::cli::document;
use crate::cli::error::CliError;
use crate::cli::general_options::SharedArgs;

/// The settings of a rollout that changes nodes in place, and installs no newer Kubernetes.
#[derive(Debug, Args)]
pub(super) struct InPlaceArgs {
    /// Take the pools, hooks, windows and other settings from this `UpgradePlan`. Its version does
    /// not count. Use `-` for standard input.
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["SharedArgs", "max_unavailable", "no_drain", "on_failure"])]
    file: Option<PathBuf>,
    /// Continue even if these gates (such as api-outage) are closed.
    #[arg(long, help_heading = "Policy", value_name = "NAME,…", value_delimiter = ',')]
    pub(super) accept: Vec<String>,
    /// How many workers may be unavailable at once, such as 2 or 20%. [default: 1]
    #[arg(long, help_heading = "Policy", value_name = "N|PERCENT%")]
    max_unavailable: Option<Share>,
    /// Do not drain these control planes, for example the only node of a cluster.
    #[arg(long, help_heading = "Policy", value_name = "NODE,…", value_delimiter = ',')]
    no_drain: Vec<String>,
    /// What to do when a node has failed: halt, roll-back-node or roll-back-cluster.
    #[arg(long, help_heading = "Policy", value_name = "POLICY", default_value_t)]
    on_failure: OnFailure,
    #[command(flatten)]
    shared: SharedArgs,
}

impl InPlaceArgs {
    /// The policy, and the document's windows, alerts and hooks.
    pub(super) fn read(&self) -> Result<(Policy, Option<Conduct>), CliError> {
        let (mut policy, conduct) = if let Some(file) = &self.file {
            let read = document::read(file)?;
            (read.clone().wanted().1, document::request(read).conduct)
        } else {
            let workers = Workers { max_unavailable: self.max_unavailable, ..Workers::default() };
            let (no_drain, on_failure) = (self.no_drain.clone(), self.on_failure);
            (Policy { workers, no_drain, on_failure, ..self.shared.set_in(Policy::default()) }, None)
        };
        policy.accepted.extend(self.accept.iter().cloned());
        Ok((policy, conduct))
    }
}
