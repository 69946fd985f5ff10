//! Lets kubeadm do without its sandbox image.

use std::slice::from_ref;

use liftlock_agent_engine::context::Context;
use liftlock_proto::argv;
use liftlock_proto::version::KubernetesVersion;

use super::command::Command;
use crate::software::images::{self, is_pause};

/// Lets the installed kubeadm, which has this version, do without an image `pause` that this
/// control plane cannot get. If that is unknown, kubeadm reports the problem itself.
pub(crate) async fn unless_pause_is_missing(
    cx: &Context,
    version: KubernetesVersion,
    command: Command,
) -> Command {
    let (packages, runtime) = (&cx.host.packages, &cx.host.runtime);
    let images = packages.images_of(version).await.unwrap_or_default();
    let Some(pause) = images.iter().find(|image| is_pause(image)) else { return command };
    let is_offline = packages.source().await.is_ok_and(|source| source.directory.is_some());
    let is_there =
        images::discard_torn(&cx.host).await.is_err() || runtime.has_image(pause).await.unwrap_or(true);
    if is_there
        || (!is_offline && images::durably(&cx.host, from_ref(pause), runtime.pull(pause)).await.is_ok())
    {
        return command;
    }
    let text = format!("{pause} is not available, so kubeadm ignores its checks ImagePull and CreateJob");
    cx.reporter.remark(cx.step, &text);
    Command { argv: argv::without_pause(command.argv), ..command }
}
