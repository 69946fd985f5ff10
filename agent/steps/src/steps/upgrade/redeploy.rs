//! Replaces the host's whole system. Some files must survive the replacement. So the agent first
//! exports them to the store, a folder that the replacement does not touch. Then a command from the
//! agent's configuration replaces the system. The agent on the new system restores the files and
//! continues the lease.
//!
//! The plan contains the command too, but only to show it to operators. The agent never runs the
//! plan's copy. It only checks that this copy equals the configured command.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepRunner};
use liftlock_agent_host::{HostError, HostResult};
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::redeploy::export;
use liftlock_agent_node::redeploy::replacement::Replacement;
use liftlock_agent_node::redeploy::store::Export;
use liftlock_agent_node::replaced_system::Record;
use liftlock_proto::message;
use liftlock_proto::version::KubernetesVersion;

use crate::components::kubelet;
use crate::disturbance::Disturbance;
use crate::disturbance::quorum::Quorum;
use crate::progress::mark::Mark;
use crate::steps::safeguards::verify_protected_paths;

pub(crate) struct Redeploy {
    pub(crate) version: KubernetesVersion,
    /// The command that replaces the host's operating system. The value comes from the plan.
    pub(crate) command: Vec<String>,
    pub(crate) quorum: Quorum,
    /// The settings for replacing the host's operating system, from the agent's configuration.
    pub(crate) replacement: Option<Arc<Replacement>>,
}

const UNIT: &str = "replace";

/// The programs that the new system must contain.
const PROGRAMS: [&str; 2] = ["kubeadm", "kubelet"];

/// How long the agent waits for the reboot into the new operating system. The wait starts when the
/// replacement command succeeds. If the old system still runs after this time, the step fails.
const REBOOT_TIMEOUT: Duration = Duration::from_mins(10);

/// The step's [`Mark`] has three keys. They describe the command that replaces the operating
/// system:
/// - `LEASE`: the lease under which the command started.
/// - `BOOT`: the machine's boot ID when the command started.
/// - `ENDED`: whether the command succeeded.
const LEASE: &str = "lease";
const BOOT: &str = "boot";
const ENDED: &str = "ended";

#[async_trait]
impl StepRunner for Redeploy {
    /// The step is done if both conditions hold: this plan has replaced the host's operating
    /// system, and the new system's kubeadm and kubelet have the target version.
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        if !is_replaced(cx).await? {
            return Ok(Observed::Absent);
        }
        let wrong = self.wrong_programs(cx).await;
        if !wrong.is_empty() {
            cx.reporter.line(
                cx.step,
                &format!(
                    "the new operating system does not have Kubernetes {}. Cause: {}",
                    self.version,
                    message::joined(&wrong)
                ),
            );
        }
        Ok(if wrong.is_empty() { Observed::Done } else { Observed::Partial })
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        if is_replaced(cx).await? {
            let wrong = self.wrong_programs(cx).await;
            if wrong.is_empty() {
                return Ok(());
            }
            return Err(StepFailure::Refused(format!(
                "the new operating system of {0} does not have Kubernetes {1}. Cause: {2}. Hint: Install \
                 {3} {1} on the node yourself, then run `liftlock retry {0}`",
                cx.node,
                self.version,
                message::joined(&wrong),
                PROGRAMS.join(" and ")
            )));
        }
        Backup::require(cx).await?;
        let mut ended = self.replace(cx).await;
        // The engine never repeats this step, because of the operator's command. That has not started yet.
        if matches!(ended, Err(StepFailure::Host(HostError::CommandKilled { .. })))
            && Mark::read(cx).await?.is_none()
        {
            ended = self.replace(cx).await;
        }
        // The old system still runs, and an earlier attempt may have stopped its kubelet.
        ended.and(kubelet::resume(cx).await)
    }

    /// Refuses the rollback if the host's operating system was already replaced, because the old
    /// system cannot be restored. Otherwise starts the kubelet again, and waits until the node is
    /// Ready.
    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        if is_replaced(cx).await? {
            return Err(StepFailure::Refused(format!(
                "cannot roll back {}: its whole operating system was replaced, and the old system no longer \
                 exists. Hint: To keep the new system and finish the upgrade, run `liftlock retry {}`. \
                 Hint: To return to the old version, reinstall the old system yourself",
                cx.node, cx.node
            )));
        }
        self.settle(cx).await?;
        Mark::remove(cx).await?;
        Disturbance::Machine.abandon(cx).await?;
        Ok(kubelet::wait_until_ready(cx, None).await?)
    }
}

impl Redeploy {
    /// Returns the agent's `[redeploy]` settings, which say how to replace the operating system.
    /// Fails if the configured command differs from the plan's command.
    async fn replacement(&self, cx: &Context) -> Result<Replacement, StepFailure> {
        let refused = |why: String| {
            Err(StepFailure::Refused(format!(
                "the operating system of {0} was not replaced. Cause: {why}. Hint: After the fix, run \
                 `liftlock retry {0}`",
                cx.node
            )))
        };
        let Some(replacement) = &self.replacement else {
            return refused(
                "/etc/liftlock/agent.toml no longer has the section [redeploy]. Hint: Add this section \
                 again with `command` and `store`, and restart liftlock-agent"
                    .to_owned(),
            );
        };
        if replacement.command != self.command {
            return refused(format!(
                "the section [redeploy] in agent.toml has the command `{}`, but the plan was made with \
                 `{}`. Note: The new command needs a new plan. To make one, run `liftlock abort` first. \
                 Hint: To keep this plan, restore the earlier command in agent.toml and restart \
                 liftlock-agent",
                replacement.command.join(" "),
                self.command.join(" ")
            ));
        }
        match replacement.refusal(&cx.host).await? {
            Some(why) => refused(why),
            None => Ok(replacement.as_ref().clone()),
        }
    }

    /// Replaces the host's operating system. First exports the files that the host must keep, and
    /// then runs the replacement command. This method returns only if the old system is still
    /// running afterwards.
    async fn replace(&self, cx: &Context) -> Result<(), StepFailure> {
        let replacement = self.replacement(cx).await?;
        let lease = (LEASE.to_owned(), cx.lease.token().to_string());
        let boot = (BOOT.to_owned(), cx.host.boot_id().await?);
        let mark = Mark { version: self.version, seen: [lease, boot].into() };
        if !cx.is_running(UNIT).await? {
            // A `Mark` from this lease means that the agent started the redeploy command and was
            // then interrupted. Replacing the operating system removes the mark. So if the mark
            // survives a reboot, the command did not replace the system.
            let earlier =
                Mark::read(cx).await?.filter(|earlier| earlier.seen.get(LEASE) == mark.seen.get(LEASE));
            match earlier {
                Some(earlier) if earlier.seen.contains_key(ENDED) => {
                    return Err(self.not_replaced_error(cx, "the command has succeeded"));
                }
                Some(earlier) if earlier.seen.get(BOOT) != mark.seen.get(BOOT) => {
                    return Err(
                        self.not_replaced_error(cx, "the machine has rebooted since the command started")
                    );
                }
                // Do not export again: the redeploy command may already have started to remove the
                // host's files.
                Some(_) if self.is_exported(cx, &replacement).await? => {}
                _ => {
                    // No program may change the files during their export.
                    let work = async {
                        save_files(cx, &replacement, &mark).await?;
                        self.run_command(cx, &replacement, mark).await
                    };
                    return Disturbance::Machine.forward(cx, Some(self.quorum), Box::pin(work)).await;
                }
            }
        }
        self.run_command(cx, &replacement, mark).await
    }

    async fn run_command(
        &self,
        cx: &Context,
        replacement: &Replacement,
        mut mark: Mark,
    ) -> Result<(), StepFailure> {
        cx.run(UNIT, &replacement.argv(&cx.host.layout), &replacement.limits.into()).await?;
        mark.seen.insert(ENDED.to_owned(), "well".to_owned());
        mark.write(cx).await?;
        cx.timed(TimeSpent::Wait, cx.host.clock.sleep(REBOOT_TIMEOUT)).await;
        Err(self.not_replaced_error(cx, "the command succeeded ten minutes ago"))
    }

    /// Whether the host's files were completely exported during this lease, and the export is still
    /// up to date. The export counts as up to date only while the kubelet is stopped, because a
    /// running kubelet may change the files.
    async fn is_exported(&self, cx: &Context, replacement: &Replacement) -> HostResult<bool> {
        let export = Export::of(&replacement.store(&cx.host.layout), &cx.node, cx.lease.token());
        Ok(kubelet::state(cx).await?.active != "active" && export.is_whole(&cx.host).await?)
    }

    fn not_replaced_error(&self, cx: &Context, since: &str) -> StepFailure {
        StepFailure::Refused(format!(
            "`{1}` did not replace the operating system of {0}: the old system is still running, although \
             {since}. Note: The agent's copy of this node's files is intact. Hint: Check what the command \
             did. Then run `liftlock retry {0}` to copy the files again and rerun the command",
            cx.node,
            self.command.join(" ")
        ))
    }

    /// Waits for the command that replaces the system, if an earlier agent process has started it.
    /// Ignores the command's result.
    async fn settle(&self, cx: &Context) -> Result<(), StepFailure> {
        if let Some(replacement) = &self.replacement {
            cx.settle(UNIT, &replacement.argv(&cx.host.layout), &replacement.limits.into()).await?;
        }
        Ok(())
    }

    async fn wrong_programs(&self, cx: &Context) -> Vec<String> {
        let mut wrong = Vec::new();
        for program in PROGRAMS {
            match cx.timed(TimeSpent::Child, cx.host.packages.binary_version(program)).await {
                Ok(version) if version == self.version => {}
                Ok(version) => wrong.push(format!("{program} has version {version}")),
                Err(error) => wrong.push(format!("{program} does not report its version. Cause: {error}")),
            }
        }
        wrong
    }
}

/// Whether this plan has already replaced the host's operating system.
async fn is_replaced(cx: &Context) -> HostResult<bool> {
    Ok(Record::read(&cx.host).await?.is_some_and(|record| record.plan == cx.plan))
}

async fn save_files(cx: &Context, replacement: &Replacement, mark: &Mark) -> Result<(), StepFailure> {
    // The new system could no longer tell that a `live` folder was replaced.
    verify_protected_paths::report(cx).await?;
    let folder = export::export(cx, replacement).await?.folder;
    let text = format!(
        "saved this node's files in {folder}, so that they survive the replacement of the operating system"
    );
    cx.reporter.line(cx.step, &text);
    // The mark says that the command has started. The new system must not get a copy of it.
    Ok(mark.write(cx).await?)
}
