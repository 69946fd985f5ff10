//! Upgrades containerd or CRI-O. Running containers outlive the runtime's restart.
//!
//! A runtime that rejects a part of its configuration often runs all the same. So the new one must
//! answer over CRI and start a pod, or the step puts the old one back. The step never migrates the
//! configuration, because the old runtime could not read the result.

use std::time::Duration;

use async_trait::async_trait;
use camino::Utf8PathBuf;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::{Build, HostError, HostResult};
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::packages::minor::Project;
use liftlock_proto::argv;
use liftlock_proto::maintenance::release_numbers;
use liftlock_proto::message::without_hints;
use serde::{Deserialize, Serialize};

use crate::components::kubelet;
use crate::disturbance::Disturbance;
use crate::progress::api::{RETRY_INTERVAL, retry_transient};
use crate::progress::earlier_steps::RESTORE_SCHEDULABILITY;
use crate::progress::mark::Mark;
use crate::software::packages::RETRY;
use crate::software::runtime_package::{self, Target, service};
use crate::steps::safeguards::drain::Drain;
use crate::steps::upgrade::switch_repository;

/// How long a runtime may take to load its containers and images.
const READY_WITHIN: Duration = Duration::from_mins(1);

pub(crate) struct UpgradeRuntime {
    pub(crate) target: Target,
    /// Before a rollback, moves the pods that have returned to the node.
    pub(crate) drain: Drain,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Before {
    build: Build,
    sources: Vec<(Utf8PathBuf, String)>,
    /// A node's own rules may forbid the trial pod. Then it says nothing about the new runtime.
    starts_trial_pod: bool,
}

#[async_trait]
impl StepRunner for UpgradeRuntime {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let observed = Mark::observe(cx).await?;
        let is_needless = observed == Observed::Absent
            && self
                .target
                .runtime
                .is_met_by(&retry_transient(cx, || cx.host.runtime.status()).await?.version);
        Ok(if is_needless { Observed::Done } else { observed })
    }

    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        let build = runtime_package::installed(&cx.host).await?;
        let sources = runtime_package::sources(&cx.host, &build).await?;
        let sources = sources.into_iter().map(|file| (file.path, file.content)).collect();
        let trial = cx.host.runtime.try_pod(&cx.permit()?).await;
        if let Err(error) = &trial {
            cx.reporter.warn(cx.step, &format!("no trial pod will test the new runtime, because it fails with {build} too. Cause: {error}"));
        }
        Ok(serde_json::to_value(Before { build, sources, starts_trial_pod: trial.is_ok() })?)
    }

    async fn run(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        Backup::require(cx).await?;
        let before: Before = serde_json::from_value(pre.clone())?;
        cx.timed(TimeSpent::Child, cx.host.system_packages.keep(&before.build, cx)).await?;
        let Err(failure) = self.upgrade(cx, &before).await else { return Ok(Mark::PLAIN.write(cx).await?) };
        cx.permit()?;
        let (old, why) = (&before.build, without_hints(&failure.to_string()));
        cx.reporter.remark(cx.step, &format!("going back to {old}. Cause: {why}"));
        go_back(cx, &before).await?;
        // The installation may pass in another attempt. A runtime that does not work stays so.
        if !matches!(failure, StepFailure::Unproven(_)) {
            return Err(failure);
        }
        Err(StepFailure::Refused(format!(
            "the new runtime does not work on {0}, so {old} runs again. Cause: {why}. Hint: See `journalctl -u \
             {1}` on the node. Correct the runtime's configuration, then run `liftlock retry {0}`",
            cx.node,
            service(old)
        )))
    }

    async fn undo(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        let before = serde_json::from_value(pre.clone())?;
        let restore = Box::pin(go_back(cx, &before));
        // The old runtime may not be able to adopt the containers that the new one has started.
        if Mark::read(cx).await?.is_some() {
            if RESTORE_SCHEDULABILITY.has_started(cx) && kubelet::state(cx).await?.active == "active" {
                self.drain.evict_all(cx, cx.host.clock.monotonic() + self.drain.timeout).await?;
            }
            Disturbance::Machine.back(cx, restore).await?;
        } else {
            restore.await?;
            Disturbance::Machine.abandon(cx).await?;
        }
        kubelet::wait_until_ready(cx, None).await?;
        Ok(Mark::remove(cx).await?)
    }

    fn policy(&self) -> StepPolicy {
        RETRY
    }
}

impl UpgradeRuntime {
    /// Fails with [`StepFailure::Unproven`] if the new runtime is installed but does not work.
    async fn upgrade(&self, cx: &Context, before: &Before) -> Result<(), StepFailure> {
        let sources = runtime_package::sources(&cx.host, &before.build).await?;
        for file in self.target.switched(&sources) {
            cx.host.files.rewrite(&cx.permit()?, &file.path, file.content.as_bytes()).await?;
        }
        if !sources.is_empty() {
            let paths: Vec<_> = sources.into_iter().map(|file| file.path).collect();
            cx.timed(TimeSpent::Child, cx.host.packages.refresh_from(&cx.permit()?, &paths, cx)).await?;
        }
        let build = self.target.build(&cx.host, &before.build).await?;
        start(cx, &build).await?;
        if before.starts_trial_pod {
            let trial = cx.timed(TimeSpent::Wait, cx.host.runtime.try_pod(&cx.permit()?)).await;
            trial.map_err(|error| StepFailure::Unproven(error.to_string()))?;
        }
        cx.reporter.remark(cx.step, &format!("the container runtime is now {build}"));
        Ok(())
    }
}

async fn go_back(cx: &Context, before: &Before) -> Result<(), StepFailure> {
    switch_repository::switch_back(cx, Project::CriO, &before.sources).await?;
    start(cx, &before.build).await
}

/// Installs a build, and waits until it answers over CRI. Not every package restarts its service.
async fn start(cx: &Context, build: &Build) -> Result<(), StepFailure> {
    let (reload, restart, bounds) =
        (argv::systemctl_daemon_reload(), argv::systemctl_restart(service(build)), kubelet::LIMITS.into());
    // The commands of an earlier agent process may have been for the other build.
    cx.settle("daemon-reload", &reload, &bounds).await?;
    cx.settle("restart", &restart, &bounds).await?;
    cx.timed(TimeSpent::Child, cx.host.system_packages.install_build(&cx.permit()?, build, cx)).await?;
    cx.run("daemon-reload", &reload, &bounds).await?;
    match cx.run("restart", &restart, &bounds).await {
        // CRI says better whether the runtime works.
        Err(HostError::Command { .. }) => {}
        ended => ended?,
    }
    let deadline = cx.host.clock.monotonic() + READY_WITHIN;
    while let Some(why) = unready(cx, build).await.unwrap_or_else(|error| Some(error.to_string())) {
        if cx.host.clock.monotonic() >= deadline {
            return Err(StepFailure::Unproven(format!("{build} is not ready. Cause: {why}")));
        }
        cx.timed(TimeSpent::Wait, cx.host.clock.sleep(RETRY_INTERVAL)).await;
    }
    Ok(())
}

async fn unready(cx: &Context, build: &Build) -> HostResult<Option<String>> {
    let status = cx.host.runtime.status().await?;
    let is_another = release_numbers(&status.version) != release_numbers(&build.version);
    Ok(is_another.then(|| format!("the service runs version {}", status.version)).or(status.unready))
}
