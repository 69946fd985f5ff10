//! kubeadm 1.34 moves the container runtime's socket from the Node and from the kubelet's flags to
//! instance-config.yaml. This step moves it back, because the earlier kubeadm needs it there.

use async_trait::async_trait;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepRunner};
use liftlock_agent_node::backup::Backup;

use crate::components::kubelet::{self, INSTANCE_CONFIGURATION};
use crate::written::written_files;

const FLAGS: &str = "/var/lib/kubelet/kubeadm-flags.env";
const VARIABLE: &str = "KUBELET_KUBEADM_ARGS=\"";
const FLAG: &str = "--container-runtime-endpoint";

pub(crate) struct RestoreCriSocket;

#[async_trait]
impl StepRunner for RestoreCriSocket {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let is_moved = cx.host.files.exists(&cx.host.layout.at(INSTANCE_CONFIGURATION)).await?;
        Ok(if is_moved { Observed::Absent } else { Observed::Done })
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let backup = Backup::require(cx).await?;
        let socket = cx.host.runtime.endpoint().await?.url;
        kubelet::set_cri_socket(cx, &socket).await?;
        let flags = cx.host.files.read(&cx.host.layout.at(FLAGS)).await?.unwrap_or_default();
        if let Some((before, rest)) = String::from_utf8_lossy(&flags).split_once(VARIABLE)
            && !rest.contains(FLAG)
        {
            let space = if rest.starts_with('"') { "" } else { " " };
            let flags = format!("{before}{VARIABLE}{FLAG}={socket}{space}{rest}");
            written_files::rewrite(cx, &backup, FLAGS, Some(&flags)).await?;
        }
        Ok(written_files::rewrite(cx, &backup, INSTANCE_CONFIGURATION, None).await?)
    }

    /// The Node keeps its annotation, which the newer kubeadm ignores.
    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        written_files::take_back_kubelets(cx, &Backup::original(cx).await?).await
    }
}
