//! Pulls etcd's image before the node gets its lease. This step is used in plans that upgrade only
//! etcd.

use async_trait::async_trait;
use liftlock_agent_engine::context::PrepareContext;
use liftlock_agent_engine::step::{Preparation, StepFailure};
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::version::KubernetesVersion;

use super::pull_images;
use crate::progress::api::retry_in_preparation;

pub(crate) struct PullEtcdImage {
    pub(crate) version: KubernetesVersion,
    pub(crate) release: EtcdRelease,
}

#[async_trait]
impl Preparation for PullEtcdImage {
    async fn run(&self, cx: &PrepareContext) -> Result<(), StepFailure> {
        let image = retry_in_preparation(cx, || cx.host.kube.etcd_pin()).await?.image(self.release);
        pull_images::fetch_missing(cx, self.version, &[image]).await
    }
}
