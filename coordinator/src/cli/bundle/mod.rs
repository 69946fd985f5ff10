//! `liftlock bundle`

use std::path::PathBuf;

use clap::Args;
use jiff::Timestamp;
use liftlock_identity::files;
use liftlock_proto::secrets::starts_entry;
use liftlock_proto::v1::{
    GetRequest, HistoryRequest, ListGatesRequest, ListNodesRequest, NodeEntry, Rollout,
};
use liftlock_view::backups::size;
use liftlock_view::gates::GatesView;
use liftlock_view::history::HistoryView;
use liftlock_view::nodes::NodesView;
use liftlock_view::rollout::RolloutView;
use liftlock_view::upgrade_plan::UpgradePlanView;
use nix::unistd::geteuid;
use serde::Serialize;
use serde_json::{Map, Value, json};
use tonic::{Response, Status};

use crate::cli::connect::Client;
use crate::cli::doctor::{self, Examination, machine};
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::{CliContext, masking, output};

mod archive;
mod nodes;

use archive::Archive;

/// Options of `bundle`.
#[derive(Debug, Args)]
pub struct BundleArgs {
    /// The file to write [default: liftlock-bundle-TIME.tar.gz in the current folder].
    #[arg(short = 'o', long = "output", value_name = "FILE")]
    file: Option<PathBuf>,
}

pub(crate) async fn run(context: &CliContext, args: BundleArgs) -> Result<Exit, CliError> {
    let name = format!("liftlock-bundle-{}", Timestamp::now().strftime("%Y%m%dT%H%M%SZ"));
    let file = args.file.unwrap_or_else(|| format!("{name}.tar.gz").into());
    output::check_file(&file)?;
    output::note("Collecting data from the coordinator and from every agent. This can take some minutes.");
    let mut archive = Archive::new(&name);
    let coordinator = match doctor::examine(&context.connect_options, None).await {
        Ok(Examination { view, coordinator, .. }) => {
            archive.json("doctor.json", "the output of `liftlock doctor`", &view)?;
            coordinator
        }
        Err(error) => {
            archive.leave_out("doctor.json", &error.to_string());
            None
        }
    };
    let mut version = None;
    if let Some(answer) = coordinator {
        version = answer.checkup.map(|checkup| checkup.version);
        archive
            .text("coordinator/configuration.json", "coordinator.toml", &answer.configuration, |_| true)?;
    }
    match machine::log("liftlock").await {
        Some(log) => archive.text("coordinator/log.txt", "`journalctl -u liftlock`", &log, starts_entry)?,
        None => archive.leave_out("coordinator/log.txt", why_no_log(geteuid().is_root())),
    }
    match context.connect_options.connect().await {
        Ok(client) => ask_everyone(client, version.as_deref(), &mut archive).await?,
        Err(error) => archive.leave_out("the data of the coordinator and the agents", &error.to_string()),
    }
    let (tarball, list) = archive.finish(context.paint)?;
    files::write_named(&file, &tarball)?;
    let bytes = u64::try_from(tarball.len()).unwrap_or(u64::MAX);
    output::write_wrapped(&format!("{list}\nWrote {} ({}).\n", file.display(), size(bytes)))?;
    output::note(masking::WARNING);
    Ok(Exit::Done)
}

/// Explains why the bundle does not contain the coordinator's log. `is_root` is true if root runs
/// `liftlock bundle`.
fn why_no_log(is_root: bool) -> &'static str {
    if is_root {
        "the systemd journal of this machine has no log of the service liftlock. Hint: If the coordinator \
         runs on another machine, run `liftlock bundle` there as root"
    } else {
        "this user cannot read the coordinator's log on this machine. Hint: Run `liftlock bundle` as root \
         on the coordinator's machine"
    }
}

/// Adds the data of the coordinator and of all agents to the archive. `version` is the version of
/// the coordinator.
async fn ask_everyone(
    mut client: Client,
    version: Option<&str>,
    archive: &mut Archive,
) -> Result<(), CliError> {
    add_rollout(client.get(GetRequest::default()).await, archive)?;
    let history = client.history(HistoryRequest::default()).await;
    add::<_, HistoryView>("history.json", "the output of `liftlock history`", history, archive)?;
    let gates = client.list_gates(ListGatesRequest::default()).await;
    add::<_, GatesView>("gates.json", "the output of `liftlock gates`", gates, archive)?;
    let nodes = client.list_nodes(ListNodesRequest::default()).await;
    let entries = nodes.as_ref().map_or_default(|nodes| nodes.get_ref().nodes.clone());
    add::<_, NodesView>("nodes.json", "the output of `liftlock nodes`", nodes, archive)?;
    archive.json("versions.json", "the versions of Liftlock", &versions(version, &entries))?;
    nodes::add(&client, entries, archive).await
}

/// Adds an answer of the coordinator to the archive as a JSON file. The format is the same as in
/// the output of `-o json`.
fn add<M, V: From<M> + Serialize>(
    name: &str,
    about: &str,
    answer: Result<Response<M>, Status>,
    archive: &mut Archive,
) -> Result<(), CliError> {
    match answer {
        Ok(message) => archive.json(name, about, &V::from(message.into_inner())),
        Err(status) => {
            archive.leave_out(name, &CliError::from(status).to_string());
            Ok(())
        }
    }
}

/// Adds the newest rollout and its plan to the archive.
fn add_rollout(answer: Result<Response<Rollout>, Status>, archive: &mut Archive) -> Result<(), CliError> {
    let rollout = match answer {
        Ok(rollout) => masking::rollout(rollout.into_inner()),
        Err(status) => {
            archive.leave_out("status.json and plan.json", &CliError::from(status).to_string());
            return Ok(());
        }
    };
    match UpgradePlanView::try_from(rollout.clone()) {
        Ok(plan) => archive.json("plan.json", "the output of `liftlock get`", &plan)?,
        Err(error) => archive.leave_out("plan.json", &error.to_string()),
    }
    archive.json("status.json", "the output of `liftlock status`", &RolloutView::from(rollout))
}

/// Returns the version of each part of Liftlock. `coordinator` is the coordinator's version, or
/// `None` if that version is unknown.
fn versions(coordinator: Option<&str>, entries: &[NodeEntry]) -> Value {
    let mut agents = Map::new();
    for entry in entries {
        let version = entry.facts.as_ref().map(|facts| facts.agent_version.as_str());
        agents.insert(entry.name.clone(), version.into());
    }
    json!({"liftlock": liftlock_proto::VERSION, "coordinator": coordinator, "agents": agents})
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests the hint that `liftlock bundle` gives if it cannot read the coordinator's log.
    #[test]
    fn hint_to_run_as_root_is_shown_only_to_non_root_users() {
        assert!(why_no_log(false).contains("as root on the coordinator's machine"));
        assert!(why_no_log(true).contains("If the coordinator runs on another machine"));
    }
}
