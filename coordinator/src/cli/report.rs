//! `liftlock report`

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use jiff::Timestamp;
use liftlock_identity::files;
use liftlock_proto::name::NameError;
use liftlock_proto::plan::Plan;
use liftlock_proto::secrets::masked;
use liftlock_proto::v1::{GetRequest, HistoryRequest};
use liftlock_view::history::HistoryView;
use liftlock_view::html::report::{Upgrade, document};
use liftlock_view::logs::LogsView;
use liftlock_view::plan::PlanView;
use liftlock_view::rollout::{RolloutNodeView, RolloutView};

use crate::cli::connect::Client;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::logs::Source;
use crate::cli::{CliContext, masking, output, plan_or_node};

/// Options of `report`.
#[derive(Debug, Args)]
pub struct ReportArgs {
    /// The plan's id, as `liftlock history` shows it [default: the newest rollout].
    #[arg(value_name = "PLAN", default_value = "", hide_default_value = true, value_parser = plan_or_node::plan)]
    plan: String,
    /// Which run of PLAN, counted from 1. Only coordinators up to 0.2.0 ran a plan several
    /// times under one ID [default: the newest].
    #[arg(long, value_name = "N", requires = "plan", value_parser = clap::value_parser!(u32).range(1..))]
    run: Option<u32>,
    /// The HTML file to write; `-` is standard output.
    #[arg(short = 'o', long = "output", value_name = "FILE")]
    file: PathBuf,
}

pub(crate) async fn run(context: &CliContext, args: ReportArgs) -> Result<Exit, CliError> {
    let to_stdout = args.file == Path::new("-");
    if !to_stdout {
        output::check_file(&args.file)?;
    }
    let mut client = context.connect_options.connect().await?;
    let request = GetRequest { plan_id: args.plan, run: args.run.unwrap_or_default(), changes_only: false };
    let message = masking::rollout(client.get(request).await?.into_inner());
    match args.run {
        Some(run) if run != message.run => return Err(CliError::OtherVersion),
        None if message.run > 1 => output::note(&format!(
            "This is run {} of its plan. `--run N` chooses an earlier one.",
            message.run
        )),
        _ => {}
    }
    let plan = PlanView::from(Plan::try_from(message.plan.clone().unwrap_or_default())?);
    let rollout = RolloutView::from(message);
    let request = HistoryRequest { plan_id: rollout.plan.clone(), ..HistoryRequest::default() };
    let HistoryView(events) = client.history(request).await?.into_inner().into();
    let mut outputs = BTreeMap::new();
    for node in rollout.nodes.iter().filter(|node| node.failure.is_some()) {
        let output = failed_output(client.clone(), node).await;
        let output = output.map(masking::logs).map_err(|error| masked(&error.to_string()));
        outputs.insert(node.name.clone(), output);
    }
    let history = HistoryView(masking::events(events));
    let upgrade = Upgrade { outputs, ..Upgrade::new(rollout, history, Timestamp::now()) };
    let report = document(&upgrade, &masking::plan(plan));
    if to_stdout {
        output::write(&report)?;
    } else {
        files::write_named(&args.file, report.as_bytes())?;
        output::note(&format!("Wrote the report to {}", args.file.display()));
    }
    output::note(masking::WARNING);
    Ok(Exit::Done)
}

/// The output of the step at which a node has failed.
async fn failed_output(client: Client, node: &RolloutNodeView) -> Result<LogsView, CliError> {
    let name = node.name.parse().map_err(|error: NameError| CliError::NotFound(error.to_string()))?;
    Source::new(client, name, node.step.clone().unwrap_or_default()).read().await
}
