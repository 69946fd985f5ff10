//! Follows a rollout until it ends or needs an operator.

use std::time::Duration;

use liftlock_proto::v1::{GetRequest, RolloutPhase};
use liftlock_view::Named as _;
use liftlock_view::format::{Format, render};
use liftlock_view::paint::Paint;
use liftlock_view::rollout::RolloutView;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use crate::cli::CliContext;
use crate::cli::connect::Client;
use crate::cli::error::{CliError, is_connection_lost};
use crate::cli::exit::Exit;
use crate::cli::output::{self};
use crate::cli::progress::Display;

/// How long to wait for a coordinator that does not answer: long enough for a restart.
const RECONNECT_TIMEOUT: Duration = Duration::from_mins(2);
/// The time between two attempts to connect.
const PAUSE: Duration = Duration::from_secs(1);
/// How long the display waits without an update before it checks whether the rollout is stuck.
const STUCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The message after Ctrl-C. Ctrl-C stops only this command, not the rollout.
fn stopped(phase: RolloutPhase) -> String {
    match phase {
        RolloutPhase::Paused | RolloutPhase::Halted => format!(
            "Stopped watching. The rollout is still {}. `liftlock status` shows how to continue it.",
            phase.name()
        ),
        RolloutPhase::Aborting => {
            "Stopped watching. The rollout ends when its current nodes have finished.".to_owned()
        }
        RolloutPhase::RollingBack => {
            "Stopped watching. The rollback continues. To watch it again, run `liftlock status --watch`."
                .to_owned()
        }
        _ => "Stopped watching. The rollout continues. To watch it again, run `liftlock status --watch`. To \
              stop the rollout, run `liftlock pause` or `liftlock abort`."
            .to_owned(),
    }
}

/// Tells the operator that this command has stopped watching the rollout's progress. `phase` is the
/// rollout's last known phase.
pub(super) fn stop(phase: RolloutPhase) -> Exit {
    output::note(&stopped(phase));
    Exit::StoppedFollowing
}

/// Returns the exit code for a subcommand that has watched a rollout's progress. `last` is the last
/// state of this rollout.
fn exit(last: &RolloutView) -> Exit {
    if last.phase == RolloutPhase::Raised { Exit::Done } else { Exit::NotRaised }
}

/// Prints the state in which a rollout ended or halted. Returns the exit code.
pub(super) fn conclude(last: &RolloutView, format: Format, paint: Paint) -> Result<Exit, CliError> {
    output::write(&render(last, format, paint)?)?;
    Ok(exit(last))
}

/// Shows every change of a rollout until the rollout ends or halts, and then prints its final state
/// to standard output. If the upgrade spans several minor versions, the function shows the rollout
/// of each version. Ctrl-C makes this function return early.
pub(crate) async fn to_the_end(
    context: &CliContext,
    client: Client,
    plan: &str,
    display: &mut dyn Display,
    format: Format,
) -> Result<Exit, CliError> {
    let mut following = Following::new(context, plan, display);
    let last = tokio::select! {
        last = following.watch(client) => Some(last),
        interrupted = tokio::signal::ctrl_c() => {
            interrupted?;
            None
        }
    };
    let Some(last) = last else { return Ok(stop(following.phase)) };
    let last = match last {
        // Standard output was closed, so stop following the rollout. The rollout is still running,
        // and its result is not known yet.
        Err(CliError::ReaderGone) => return Ok(Exit::StoppedFollowing),
        last => last?,
    };
    if display.shows_documents() { Ok(exit(&last)) } else { conclude(&last, format, context.paint) }
}

/// Receives each new state of a rollout from the coordinator, and passes it to a [`Display`].
pub(super) struct Following<'a> {
    context: &'a CliContext,
    /// The id of the current stop's plan.
    plan: String,
    /// The rollout's phase when the display was last updated.
    phase: RolloutPhase,
    display: &'a mut dyn Display,
    /// The time at which the connection broke; `None` while it works.
    away_since: Option<Instant>,
}

/// The reason why the coordinator stopped streaming the states of the rollout.
enum Ended {
    AtRest(Box<RolloutView>),
    Broken(Status),
}

impl<'a> Following<'a> {
    /// Prepares to follow the rollout of the plan with this id. In an upgrade with several stops,
    /// the rollouts of the later stops are followed too.
    pub(super) fn new(context: &'a CliContext, plan: &str, display: &'a mut dyn Display) -> Self {
        Self { context, plan: plan.to_owned(), phase: RolloutPhase::Unspecified, display, away_since: None }
    }

    /// Shows each state of the rollout until [`Display::ends_with`] is true, and returns the last
    /// state. Reconnects if the connection breaks, because the rollout keeps running.
    pub(super) async fn watch(&mut self, mut client: Client) -> Result<RolloutView, CliError> {
        loop {
            match self.stream(&mut client).await? {
                Ended::AtRest(last) => return Ok(*last),
                Ended::Broken(status) if !is_connection_lost(&status) => return Err(status.into()),
                Ended::Broken(status) => self.wait_to_retry(status).await?,
            }
            client = loop {
                match self.context.connect_options.connect().await {
                    Err(CliError::Unreachable { why, .. }) => {
                        self.wait_to_retry(Status::unavailable(why)).await?;
                    }
                    connected => break connected?,
                }
            };
        }
    }

    async fn stream(&mut self, client: &mut Client) -> Result<Ended, CliError> {
        let request = GetRequest { plan_id: self.plan.clone(), run: 0, changes_only: true };
        let mut whole = liftlock_proto::v1::Rollout::default();
        let mut rollouts = match client.watch(request).await {
            Ok(response) => response.into_inner(),
            Err(status) => return Ok(Ended::Broken(status)),
        };
        loop {
            let message = loop {
                match timeout(STUCK_CHECK_INTERVAL, rollouts.message()).await {
                    Ok(message) => break message,
                    // No new state has arrived for a while, so check whether the rollout is stuck.
                    Err(_) => self.display.look_again()?,
                }
            };
            let rollout = match message {
                Ok(Some(update)) => {
                    whole.update(update);
                    RolloutView::from(whole.clone())
                }
                Ok(None) => return Ok(Ended::Broken(Status::unavailable("the coordinator stopped"))),
                Err(status) => return Ok(Ended::Broken(status)),
            };
            if self.away_since.take().is_some() {
                self.display.note("reconnected to the coordinator")?;
            }
            self.display.show(&rollout)?;
            self.plan.clone_from(&rollout.plan);
            self.phase = rollout.phase;
            if self.display.ends_with(&rollout) {
                return Ok(Ended::AtRest(Box::new(rollout)));
            }
        }
    }

    /// Waits before the next attempt to connect. If the coordinator has not answered for
    /// [`RECONNECT_TIMEOUT`], gives up and returns `status` as the error.
    async fn wait_to_retry(&mut self, status: Status) -> Result<(), CliError> {
        match self.away_since {
            Some(since) if since.elapsed() >= RECONNECT_TIMEOUT => return Err(status.into()),
            Some(_) => {}
            None => {
                self.away_since = Some(Instant::now());
                self.display.note("lost the connection to the coordinator; trying to reconnect")?;
            }
        }
        sleep(PAUSE).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_after_ctrl_c_says_whether_the_rollout_continues() {
        assert!(stopped(RolloutPhase::Running).contains("The rollout continues"));
        assert!(stopped(RolloutPhase::Paused).contains("The rollout is still paused. `liftlock status`"));
        assert!(stopped(RolloutPhase::Halted).contains("The rollout is still halted"));
    }
}
