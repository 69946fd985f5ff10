//! The options with which a subcommand reaches the cluster's API itself, without the coordinator.

use std::path::PathBuf;

use clap::Args;
use liftlock_survey::operator::Cluster;

use crate::cli::error::CliError;

/// The options `--kubeconfig` and `--context`.
#[derive(Debug, Args)]
#[command(next_help_heading = "Cluster")]
pub(super) struct KubeconfigArgs {
    /// The kubeconfig [default: the files in KUBECONFIG, or else ~/.kube/config].
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// The context in the kubeconfig [default: the current one].
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
}

impl KubeconfigArgs {
    /// Connects to the cluster.
    pub(super) async fn open(&self) -> Result<Cluster, CliError> {
        Ok(Cluster::open(self.kubeconfig.as_deref(), self.context.as_deref()).await?)
    }
}
