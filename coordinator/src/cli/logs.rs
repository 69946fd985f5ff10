//! `liftlock logs NODE`

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1::asked::Kind;
use liftlock_proto::v1::{ListCommands, OutputText, ReadOutput};
use liftlock_view::format::{Format, render, render_one_of_many};
use liftlock_view::logs::{CommandView, LogsView};
use liftlock_view::outputs;
use liftlock_view::rollout::RolloutView;
use tokio::time::{Instant, sleep};

use crate::cli::CliContext;
use crate::cli::ask::{answer, ask};
use crate::cli::connect::{Client, newest_rollout};
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::{self, OutputArgs};

/// The time between two requests for new output.
const PAUSE: Duration = Duration::from_secs(1);

/// How long to wait for an agent or a coordinator that does not answer. The time is long because a
/// machine may reboot during a lease.
const RECONNECT_TIMEOUT: Duration = Duration::from_mins(10);

/// Options of `logs`.
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// The node's name.
    #[arg(value_name = "NODE")]
    node: NodeName,
    /// Show all output of this step, such as `install-kubeadm`. If the step ran in several
    /// rollouts, show the output from the newest one [default: only the output of the node's last
    /// command].
    #[arg(long, value_name = "STEP", default_value = "", hide_default_value = true)]
    step: String,
    /// Show new output until the upgrade or rollback of the node ends. With `-o json`, each line is
    /// a JSON document. With `-o yaml`, `---` separates the documents.
    #[arg(short, long)]
    follow: bool,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(context: &CliContext, args: LogsArgs) -> Result<Exit, CliError> {
    let client = context.connect_options.connect().await?;
    let mut source = Source::new(client, args.node, args.step);
    if args.follow {
        let format = args.output.output;
        let mut following = Following { context, source, format, read: None, away_since: None };
        return tokio::select! {
            ended = following.follow() => ended.map(|()| Exit::Done),
            interrupted = tokio::signal::ctrl_c() => {
                interrupted?;
                Ok(Exit::StoppedFollowing)
            }
        };
    }
    context.show(&source.read().await?, args.output)
}

/// Reads a node's command log from its agent: the commands that the steps ran, and their output.
pub(crate) struct Source {
    pub(super) client: Client,
    pub(super) node: NodeName,
    /// The step whose commands are listed; empty for the commands of all steps.
    pub(super) step: String,
}

impl Source {
    /// Creates a reader for command output from `node`. It reads the output of every command in
    /// `step`. If `step` is empty, it reads only the output of the newest command.
    pub(crate) fn new(client: Client, node: NodeName, step: String) -> Self {
        Self { client, node, step }
    }

    /// Lists the commands that steps ran on the node, and reads the output of the newest command.
    /// If `step` is set, lists only the commands of that step and reads the output of each.
    pub(crate) async fn read(&mut self) -> Result<LogsView, CliError> {
        let mut view = self.commands().await?;
        outputs::read(&mut view, 0, |wanted| output_of(self.client.clone(), &self.node, wanted)).await?;
        Ok(view)
    }

    /// Lists the commands for which the node has kept output. Does not read the output.
    pub(super) async fn commands(&mut self) -> Result<LogsView, CliError> {
        let asked = Kind::ListCommands(ListCommands { step: self.step.clone() });
        let commands = ask(&mut self.client, &self.node, asked, answer!(Commands)).await?;
        Ok(LogsView::new(&self.node, commands, !self.step.is_empty()))
    }

    /// Reads the next part of a command's output, starting at `offset`, and advances `offset`.
    /// Returns `None` if there is no new output yet.
    pub(super) async fn page(&mut self, command: &str, offset: &mut u64) -> Result<Option<String>, CliError> {
        let wanted = ReadOutput { command: command.to_owned(), offset: *offset, last: 0 };
        let OutputText { text, next } = output_of(self.client.clone(), &self.node, wanted).await?;
        *offset = next;
        Ok(Some(text).filter(|text| !text.is_empty()))
    }
}

async fn output_of(mut client: Client, node: &NodeName, wanted: ReadOutput) -> Result<OutputText, CliError> {
    ask(&mut client, node, Kind::ReadOutput(wanted), answer!(Output)).await
}

struct Following<'a> {
    context: &'a CliContext,
    source: Source,
    format: Format,
    /// For each command, how much of its output has been printed; `None` before the agent's first
    /// answer.
    read: Option<BTreeMap<String, Read>>,
    /// The time at which the agent or the coordinator stopped answering; `None` while both answer.
    away_since: Option<Instant>,
}

#[derive(Clone, Copy)]
enum Read {
    UpTo(u64),
    Whole,
}

impl Following<'_> {
    async fn follow(&mut self) -> Result<(), CliError> {
        loop {
            match self.print_new_output().await {
                Ok(true) => {
                    if self.away_since.take().is_some() {
                        output::note(&format!("the agent on {} answers again", self.source.node));
                    }
                }
                Ok(false) => return Ok(()),
                Err(error) => self.wait_to_retry(error).await?,
            }
            sleep(PAUSE).await;
        }
    }

    /// Prints the output that is new since the last call. Returns whether more output can follow.
    async fn print_new_output(&mut self) -> Result<bool, CliError> {
        let view = self.source.commands().await?;
        let first = self.read.is_none();
        let newest = view.commands.last().map(|command| command.name.clone());
        // A missing end time does not prove that a command still runs, because the agent may have
        // failed to record the end. A command cannot outlast its lease, so check the lease instead.
        // Rely on the end time only for commands without a lease.
        let runs = |command: &CommandView| command.ended_at.is_none() && command.fencing_token.is_none();
        let is_at_work = view.fencing_token.is_some() || view.commands.last().is_some_and(runs);
        let more = is_at_work || self.is_unfinished().await?;
        self.read.get_or_insert_default();
        if first && more && !is_at_work {
            output::note(&format!("the upgrade or rollback of {} has not started yet", self.source.node));
        }
        if view.commands.is_empty() && !more {
            output::write(&render(&view, self.format, self.context.paint)?)?;
        }
        for command in view.commands {
            let listed_only = first && command.output.is_none();
            let ended = command.ended_at.is_some() || newest.as_ref() != Some(&command.name) || !is_at_work;
            self.show(command, listed_only, ended).await?;
        }
        Ok(more)
    }

    /// Whether the newest rollout will still change the node.
    async fn is_unfinished(&mut self) -> Result<bool, CliError> {
        let rollout = newest_rollout(&mut self.source.client).await?.map(RolloutView::from);
        Ok(rollout.is_some_and(|rollout| rollout.is_unfinished(self.source.node.as_str())))
    }

    async fn show(
        &mut self,
        mut command: CommandView,
        listed_only: bool,
        ended: bool,
    ) -> Result<(), CliError> {
        let read = self.read.get_or_insert_default();
        let mut offset = match read.get(&command.name) {
            Some(Read::Whole) => return Ok(()),
            Some(Read::UpTo(offset)) => *offset,
            None => {
                if !listed_only && self.format == Format::Table {
                    output::write_wrapped(&command.heading(self.context.paint))?;
                }
                0
            }
        };
        read.insert(command.name.clone(), Read::UpTo(offset));
        while !listed_only && let Some(page) = self.source.page(&command.name, &mut offset).await? {
            command.output = Some(page);
            self.print_document(&command)?;
            self.read.get_or_insert_default().insert(command.name.clone(), Read::UpTo(offset));
        }
        if ended {
            command.output = None;
            self.print_document(&command)?;
            self.read.get_or_insert_default().insert(command.name, Read::Whole);
        }
        Ok(())
    }

    fn print_document(&self, command: &CommandView) -> Result<(), CliError> {
        output::write(&render_one_of_many(command, self.format, self.context.paint)?)
    }

    /// Decides whether to keep following the log after `error`. If the agent or the coordinator has
    /// stopped answering, tries to reconnect and returns `Ok`. Gives up and returns `error` in any
    /// of these cases:
    /// - The error has any other cause.
    /// - The agent has never answered.
    /// - There has been no answer for [`RECONNECT_TIMEOUT`].
    async fn wait_to_retry(&mut self, error: CliError) -> Result<(), CliError> {
        let away = matches!(
            error,
            CliError::Refused(_)
                | CliError::UnknownQuestion(_)
                | CliError::Agent(_)
                | CliError::Lost(_)
                | CliError::Unreachable { .. }
        );
        let patient = self.away_since.is_none_or(|since| since.elapsed() < RECONNECT_TIMEOUT);
        if self.read.is_none() || !away || !patient {
            return Err(error);
        }
        if self.away_since.is_none() {
            self.away_since = Some(Instant::now());
            output::note(&format!(
                "cannot read the output from {}; trying again. Cause: {}",
                self.source.node,
                error.quotable()
            ));
        }
        // A failure to connect is ignored here, because the next request reports it.
        if let Ok(client) = self.context.connect_options.connect().await {
            self.source.client = client;
        }
        Ok(())
    }
}
