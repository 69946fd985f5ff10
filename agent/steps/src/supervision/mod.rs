//! What the agent does around every step, in both directions: it repairs what a power cut has
//! damaged, says why a program does not start, and gets a stuck kubelet moving.

pub(crate) mod not_starting;
mod stuck_kubelet;

use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::HostError;
use liftlock_proto::message::{with_note, without_hints};

use crate::components::kubelet;
use crate::progress::meanwhile::meanwhile;
use crate::written::written_files;

/// How often the agent looks at the node while a step runs.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// At how many looks a program must have failed before operators hear of it. One failure is normal.
const LOOKS: u32 = 3;

/// A step with this supervision.
pub(crate) struct Supervised(pub(crate) Box<dyn StepRunner>);

#[async_trait]
impl StepRunner for Supervised {
    async fn recover(&self, cx: &Context) -> Result<(), StepFailure> {
        if written_files::recover(cx).await? {
            kubelet::unstick(cx, "it has started with damaged files").await?;
        }
        self.0.recover(cx).await
    }

    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        watched(cx, self.0.check(cx)).await
    }

    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        watched(cx, self.0.capture(cx)).await
    }

    async fn run(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        watched(cx, stuck_kubelet::moved_during(cx, self.0.run(cx, pre))).await
    }

    async fn undo(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        watched(cx, stuck_kubelet::moved_during(cx, self.0.undo(cx, pre))).await
    }

    fn policy(&self) -> StepPolicy {
        self.0.policy()
    }
}

async fn watched<T>(
    cx: &Context,
    work: impl Future<Output = Result<T, StepFailure>>,
) -> Result<T, StepFailure> {
    let mut failing = Failing::default();
    let watch = async {
        loop {
            cx.host.clock.sleep(LOOK_EVERY).await;
            failing.look(cx).await;
        }
    };
    let ended = meanwhile(work, Box::pin(watch)).await;
    ended.map_err(|failure| failing.explain(failure))
}

#[derive(Default)]
struct Failing {
    /// Falls slowly, because a program that keeps crashing also runs for moments.
    looks: u32,
    /// systemd starts a failed kubelet every 10 s, so every second look can find it running.
    has_just_failed: bool,
    /// The last error that operators have been told.
    told: Option<String>,
}

impl Failing {
    async fn look(&mut self, cx: &Context) {
        let found = not_starting::find(cx).await;
        if self.count(found.is_some())
            && let Some(error) = found.as_deref().map(without_hints).or_else(|| self.told.clone())
        {
            if self.told.is_none() {
                cx.reporter.remark(cx.step, &error);
            }
            cx.reporter.not_starting(cx.step, self.told.insert(error));
        }
    }

    /// Counts one look, and returns whether enough of them have failed.
    fn count(&mut self, has_failed: bool) -> bool {
        let follows_failure = std::mem::replace(&mut self.has_just_failed, has_failed);
        if has_failed {
            self.looks = LOOKS.min(self.looks + 1);
        } else if !follows_failure {
            self.looks = self.looks.saturating_sub(1);
        }
        self.looks == LOOKS
    }

    /// Also names an error that has passed, because a step that fails may have put the old program back.
    fn explain(self, failure: StepFailure) -> StepFailure {
        let Some(note) = self.told.map(|error| format!("The agent has seen that {error}")) else {
            return failure;
        };
        match failure {
            StepFailure::Host(HostError::LeaseLost(_)) | StepFailure::Blocked(_) => failure,
            StepFailure::Refused(why) => StepFailure::Refused(with_note(&why, &note)),
            other => StepFailure::Unproven(with_note(&other.to_string(), &note)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_that_keeps_crashing_is_reported_but_rare_failures_are_not() {
        for (looks, told_at) in [("xxx", Some(2)), ("x.x.x", Some(4)), ("xx...x..x..x", None)] {
            let mut failing = Failing::default();
            assert_eq!(looks.chars().position(|look| failing.count(look == 'x')), told_at, "{looks}");
        }
    }
}
