//! Starts a stand-in for an external etcd, so that the API server has data to read.
//!
//! No upgrade changes such an etcd, so nothing is judged here.

use liftlock_agent_host::sandbox::Program;
use liftlock_proto::argv::{self, Argv};
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::image::tag;

use crate::etcd_copy::{self, ALONE, DATA, HEALTH, with_data};
use crate::stage::{Attempt, Stage, Trouble, in_sandbox, on_node, with_flags};
use crate::static_pods::ETCD;

/// The stand-in has no certificates. A client of etcd drops its own for such a URL.
pub(crate) const URL: &str = "http://127.0.0.1:2379";

/// Returns why the etcd that now runs has no copy of the data, if it has none.
pub(crate) async fn start(stage: &Stage<'_>, on_data: bool) -> Attempt<Result<(), String>> {
    let image = image(stage).await?;
    let folder = if image.is_some() { DATA.into() } else { in_sandbox(ETCD).into_string() };
    let program = |argv: Argv| with_data(Program { argv, image: image.clone(), ..Program::default() });
    let tools = ["etcdutl", "etcdctl"].map(|tool| program(etcd_copy::restore(tool, &folder)));
    let data = if on_data {
        etcd_copy::make(stage, &tools).await.map_err(Trouble::into_reason)
    } else {
        Err(String::new())
    };
    let own = [
        format!("data-dir={folder}/{}", if data.is_ok() { "copy" } else { "empty" }),
        format!("listen-client-urls={URL}"),
        format!("advertise-client-urls={URL}"),
        // The default is 2 GiB. The sandbox's memory is the real limit.
        format!("quota-backend-bytes={}", stage.memory),
    ];
    let argv = with_flags(&with_flags(&[ETCD.to_owned()], &ALONE), &own);
    stage.is_ready(stage.sandbox.start(&program(argv)).await?, HEALTH, "/health").await?;
    Ok(data)
}

/// `None` if the node has the members' own etcd, as Kubespray's control planes do. Otherwise the newest
/// image of etcd on the node.
async fn image(stage: &Stage<'_>) -> Attempt<Option<String>> {
    let running = stage.host.etcd.head().await?.version;
    let own = stage.succeeds(&on_node(argv::etcd_version())).await;
    if own.is_ok_and(|output| output.split_whitespace().any(|word| word == running)) {
        return Ok(None);
    }
    let release = |image: &str| tag(image).filter(|_| image.contains("/etcd:"))?.parse::<EtcdRelease>().ok();
    let images = stage.host.runtime.image_store().await?.sizes.into_keys();
    let newest = images.filter_map(|image| Some((release(&image)?, image))).max();
    let lack = || {
        Trouble::Hindered(format!(
            "etcd is external, and this node has neither etcd {running} nor an image of etcd"
        ))
    };
    newest.map(|(_, image)| Some(image)).ok_or_else(lack)
}
