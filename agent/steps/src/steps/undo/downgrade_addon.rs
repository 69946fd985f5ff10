//! Gives kube-proxy or `CoreDNS` the image that an earlier kubeadm uses. Everything else stays, so no
//! edit is lost. kubeadm would overwrite the edits, and it cannot downgrade `CoreDNS`.

use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::{HostError, HostResult};
use liftlock_agent_node::addons::rollout::incomplete_reason;
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::kubeadm_addons::{Addon, Installed};
use liftlock_proto::image::{tag, with_tag};
use liftlock_proto::version::KubernetesVersion;

use crate::progress::api::{RETRY_INTERVAL, retry_transient};
use crate::progress::mark::Mark;
use crate::progress::waiting::Progress;

/// How long the add-on's rollout may stand still. On thousands of nodes, all of it takes hours.
const STANDSTILL: Duration = Duration::from_mins(10);

pub(crate) struct DowngradeAddon {
    pub(crate) addon: Addon,
    pub(crate) version: KubernetesVersion,
}

impl DowngradeAddon {
    /// `None` if the cluster lacks the add-on, or if another tool owns it.
    async fn image(&self, cx: &Context) -> HostResult<Option<String>> {
        let Installed::ByKubeadm(mut workload) =
            retry_transient(cx, || self.addon.installed(&cx.host)).await?
        else {
            return Ok(None);
        };
        Ok(self.addon.image_in(&mut workload).and_then(|image| image.as_str().map(str::to_owned)))
    }

    async fn set_image(&self, cx: &Context, image: &str) -> HostResult<()> {
        let (resource, name) = self.addon.workload();
        let set = || async {
            let mut workload = self.addon.read(&cx.host).await?.unwrap_or_default();
            let Some(field) = self.addon.image_in(&mut workload).filter(|field| **field != image) else {
                return Ok(());
            };
            *field = image.into();
            cx.host.objects.replace(&cx.permit()?, &resource, &name, &workload).await.map(drop)
        };
        retry_transient(cx, set).await
    }

    async fn wait_for_pods(&self, cx: &Context, image: &str) -> HostResult<()> {
        let (clock, what) = (&cx.host.clock, format!("the {} to run {image}", self.addon.workload().1));
        let (mut last, mut since, mut progress) = (String::new(), clock.monotonic(), Progress::default());
        while let Some(seen) =
            retry_transient(cx, || self.addon.read(&cx.host)).await?.as_ref().and_then(incomplete_reason)
        {
            if seen != last {
                (last, since) = (seen, clock.monotonic());
            } else if clock.monotonic() >= since + STANDSTILL {
                return Err(HostError::Timeout { what, limit: STANDSTILL, seen });
            }
            if progress.is_due(clock.monotonic(), &[]) {
                cx.reporter.waiting(cx.step, &format!("waiting for {what}: {last}"));
            }
            clock.sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }
}

#[async_trait]
impl StepRunner for DowngradeAddon {
    /// A [`Mark`] records the rollout, because a pod that fails later does not undo it.
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        Ok(if Mark::read(cx).await?.is_some() { Observed::Done } else { Observed::Absent })
    }

    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        Ok(self.image(cx).await?.into())
    }

    async fn run(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        Backup::require(cx).await?;
        let images = retry_transient(cx, || cx.host.packages.images_of(self.version)).await?;
        let earlier = self.addon.tag_among(&images);
        if let Some((before, earlier)) =
            pre.as_str().zip(earlier).filter(|(before, earlier)| tag(before) != Some(earlier))
        {
            let image = with_tag(before, earlier);
            self.set_image(cx, &image).await?;
            cx.timed(TimeSpent::Wait, self.wait_for_pods(cx, &image)).await?;
        }
        Ok(Mark::PLAIN.write(cx).await?)
    }

    async fn undo(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        Mark::remove(cx).await?;
        let Some(image) = pre.as_str() else { return Ok(()) };
        Ok(self.set_image(cx, image).await?)
    }

    /// The write fails if the add-on's controller has changed its status since the read.
    fn policy(&self) -> StepPolicy {
        StepPolicy { attempts: 2, ..StepPolicy::default() }
    }
}
