//! Takes this node's etcd member to the previous minor version.
//!
//! 1. etcd is told to downgrade. Every member then converts its data, and keeps serving.
//! 2. When all have done so, the member gets its earlier image. An earlier start would panic.
//! 3. After the last member, etcd ends the downgrade by itself.
//!
//! etcd refuses a second request to downgrade, so the step asks the members how far they are.

use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepRunner};
use liftlock_agent_host::{EtcdMember, EtcdStatus, HostError, HostResult};
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::etcd::downgrade;
use liftlock_proto::etcd_release::EtcdRelease;

use crate::components::static_pods::{Manifest, path_of};
use crate::disturbance::Disturbance;
use crate::progress::api::{RETRY_INTERVAL, retry_transient};
use crate::written::written_files;

/// How long the members may take to convert their data. They look for this work every four seconds.
const CONVERSION: Duration = Duration::from_mins(5);

pub(crate) struct DowngradeEtcd {
    pub(crate) release: EtcdRelease,
}

fn is_downgrading(members: &[EtcdMember]) -> bool {
    members.iter().flat_map(|member| &member.status).any(|status| status.is_downgrading)
}

impl DowngradeEtcd {
    fn is_earlier(&self, release: Option<EtcdRelease>) -> bool {
        release.is_some_and(|release| release.has_same_minor(self.release))
    }

    async fn has_earlier_manifest(&self, cx: &Context) -> HostResult<bool> {
        Ok(self.is_earlier(Manifest::read(cx, "etcd").await?.and_then(|manifest| manifest.etcd_release())))
    }

    /// Starts the conversion if it is needed, and names the members that have not finished it.
    async fn unconverted(&self, cx: &Context) -> HostResult<Vec<String>> {
        let mut members = cx.host.etcd.members().await?;
        let has_started = is_downgrading(&members);
        let is_converted =
            |status: &EtcdStatus| self.is_earlier(status.storage_version.or(status.version.parse().ok()));
        members.retain(|member| !member.status.as_ref().is_ok_and(is_converted));
        if !has_started && members.iter().any(|member| member.local) {
            cx.host.etcd.downgrade(&cx.permit()?, Some(self.release)).await?;
            cx.reporter.remark(cx.step, &format!("etcd converts its data for {}", self.release));
        }
        Ok(members.into_iter().map(|member| member.name).collect())
    }

    async fn convert_data(&self, cx: &Context) -> HostResult<()> {
        let what = format!("etcd's members to convert their data for {}", self.release);
        cx.reporter.waiting(cx.step, &format!("waiting for {what}"));
        let deadline = cx.host.clock.monotonic() + CONVERSION;
        loop {
            let left = retry_transient(cx, || self.unconverted(cx)).await?;
            if left.is_empty() {
                return Ok(());
            }
            if cx.host.clock.monotonic() >= deadline {
                let seen = format!("these members have not done so: {}", left.join(", "));
                return Err(HostError::Timeout { what, limit: CONVERSION, seen });
            }
            cx.host.clock.sleep(RETRY_INTERVAL).await;
        }
    }
}

/// The newer etcd reads the earlier data, so this is possible at every point.
async fn restore_member(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    let restore = written_files::take_back(cx, backup, |file| file == path_of("etcd"));
    Disturbance::StaticPods.back(cx, Box::pin(restore)).await
}

#[async_trait]
impl StepRunner for DowngradeEtcd {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        if !self.has_earlier_manifest(cx).await? {
            return Ok(Observed::Absent);
        }
        let running = cx.host.etcd.head().await.ok().and_then(|head| head.version.parse().ok());
        Ok(if self.is_earlier(running) { Observed::Done } else { Observed::Partial })
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let backup = Backup::require(cx).await?;
        let started = if self.has_earlier_manifest(cx).await? {
            Disturbance::StaticPods.resume(cx, Box::pin(async { Ok(()) })).await
        } else {
            cx.timed(TimeSpent::Wait, self.convert_data(cx)).await?;
            let lower = async {
                let path = path_of("etcd");
                let newer = cx.host.files.read(&cx.host.layout.at(&path)).await?.unwrap_or_default();
                let manifest = downgrade::manifest(&newer, self.release)?;
                Ok(written_files::rewrite(cx, &backup, &path, Some(&manifest)).await?)
            };
            Disturbance::StaticPods.forward(cx, None, Box::pin(lower)).await
        };
        if started.is_err() && self.has_earlier_manifest(cx).await? && cx.host.etcd.head().await.is_err() {
            cx.reporter.warn(
                cx.step,
                &format!("etcd {} does not start, so the newer etcd comes back", self.release),
            );
            restore_member(cx, &backup).await?;
        }
        started
    }

    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let backup = Backup::original(cx).await?;
        restore_member(cx, &backup).await?;
        let cancel = || async {
            let members = cx.host.etcd.members().await?;
            let mut statuses = members.iter().flat_map(|member| &member.status);
            if is_downgrading(&members)
                && !statuses.any(|status| self.is_earlier(status.version.parse().ok()))
            {
                cx.host.etcd.downgrade(&cx.permit()?, None).await?;
            }
            Ok(())
        };
        Ok(retry_transient(cx, cancel).await?)
    }
}
