//! Calls the hooks that the plan names, one after the other. The command of each hook is defined in
//! this node's own configuration.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::{Bounds, HostError, Limits};
use liftlock_agent_node::hook_commands::Hooks;
use liftlock_proto::argv::{self, Argv};
use liftlock_proto::node_hooks::{NodeHook, NodeMoment};
use liftlock_proto::version::KubernetesVersion;

use crate::progress::mark::Mark;

/// The value that marks a hook as successful in the step's [`Mark`] file.
const SUCCEEDED: &str = "well";

/// Calls the hooks of a plan. The step records each successful hook in its [`Mark`] file, because
/// the machine's state does not show which hooks have succeeded. An interrupted hook is called
/// again.
pub(crate) struct RunHooks {
    pub(crate) moment: NodeMoment,
    pub(crate) hooks: Vec<NodeHook>,
    pub(crate) from_version: KubernetesVersion,
    pub(crate) version: KubernetesVersion,
    /// The commands of the hooks, from this node's own configuration.
    pub(crate) commands: Arc<Hooks>,
}

#[async_trait]
impl StepRunner for RunHooks {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let mark = self.mark(cx).await?;
        let ended = self.hooks.iter().filter(|hook| mark.seen.contains_key(&hook.name)).count();
        Ok(match ended {
            ended if ended == self.hooks.len() => Observed::Done,
            0 => Observed::Absent,
            _ => Observed::Partial,
        })
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let mut mark = self.mark(cx).await?;
        let left: Vec<&NodeHook> =
            self.hooks.iter().filter(|hook| !mark.seen.contains_key(&hook.name)).collect();
        for hook in left {
            self.call(cx, hook).await?;
            mark.seen.insert(hook.name.clone(), SUCCEEDED.to_owned());
            mark.write(cx).await?;
        }
        Ok(())
    }

    /// Removes the record of which hooks have succeeded, so that a later upgrade calls them again.
    /// Liftlock cannot undo the effects of a hook; only another hook can.
    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        Ok(Mark::remove(cx).await?)
    }

    fn policy(&self) -> StepPolicy {
        StepPolicy { attempts: 3, pause: Duration::from_secs(10) }
    }
}

impl RunHooks {
    async fn mark(&self, cx: &Context) -> Result<Mark, StepFailure> {
        let mark = Mark::read(cx).await?.filter(|mark| mark.version == self.version);
        Ok(mark.unwrap_or_else(|| Mark { version: self.version, seen: [].into() }))
    }

    async fn call(&self, cx: &Context, hook: &NodeHook) -> Result<(), StepFailure> {
        let refused = |why: String| {
            StepFailure::Refused(format!(
                "the hook `{}` was not called. Cause: {why}. Hint: When this is fixed, run `liftlock retry \
                 {}`",
                hook.name, cx.node
            ))
        };
        let command = self.commands.argv(&hook.name, &cx.host).ok_or_else(|| {
            refused(format!(
                "the hook is no longer in this node's configuration. Hint: Add [hooks.{}] to \
                 /etc/liftlock/agent.toml and restart liftlock-agent",
                hook.name
            ))
        })?;
        if let Some(why) = self.commands.refusal(&command, &cx.host).await? {
            return Err(refused(why));
        }
        let time = Duration::from_secs(hook.timeout_seconds.into());
        let bounds = Bounds::from(Limits { time, silence: time });
        let argv = argv::hook(&self.variables(cx, hook), &command);
        Ok(cx
            .run(&hook.name, &argv, &bounds)
            .await
            .map_err(|error| with_configured_command(error, &command))?)
    }

    fn variables(&self, cx: &Context, hook: &NodeHook) -> [(&'static str, String); 6] {
        [
            ("LIFTLOCK_HOOK", hook.name.clone()),
            ("LIFTLOCK_MOMENT", self.moment.name().to_owned()),
            ("LIFTLOCK_PLAN", cx.plan.to_string()),
            ("LIFTLOCK_NODE", cx.node.to_string()),
            ("LIFTLOCK_FROM_VERSION", self.from_version.to_string()),
            ("LIFTLOCK_TO_VERSION", self.version.to_string()),
        ]
    }
}

/// Replaces the command line in `error` with the hook's configured `command`. This hides the
/// environment variables that the agent adds.
fn with_configured_command(mut error: HostError, command: &Argv) -> HostError {
    if let HostError::Command { argv, .. }
    | HostError::CommandKilled { argv, .. }
    | HostError::CommandLimit { argv, .. } = &mut error
    {
        argv.clone_from(command);
    }
    error
}
