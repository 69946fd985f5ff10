//! Lets the installed kubeadm render its templates, in a root folder that holds nothing else.

use std::collections::VecDeque;
use std::time::Duration;

use camino::Utf8PathBuf;
use liftlock_agent_host::{HostResult, Layout, Template};
use liftlock_proto::argv::{self, ROOTED_CONFIGURATION};
use liftlock_proto::version::KubernetesVersion;
use tokio::sync::Mutex;

use super::programs::Programs;
use super::scratch::Scratch;

/// The root folder is in memory, so that it also works on a full disk.
const ROOT: &str = "/run/liftlock-templates";

const LIMIT: Duration = Duration::from_secs(30);

/// Every collection of facts asks for the same three templates.
const REMEMBERED: usize = 3;

#[derive(Debug)]
pub(super) struct Templates {
    root: Utf8PathBuf,
    /// The latest answers. The lock also keeps two callers out of the one root folder.
    rendered: Mutex<VecDeque<(KubernetesVersion, Template, String)>>,
}

impl Templates {
    pub(super) fn new(layout: &Layout) -> Self {
        Self { root: layout.at(ROOT), rendered: Mutex::default() }
    }

    pub(super) async fn render(
        &self,
        programs: &Programs,
        kubeadm: KubernetesVersion,
        template: &Template,
    ) -> HostResult<String> {
        let mut rendered = self.rendered.lock().await;
        if let Some((.., text)) = rendered.iter().find(|(by, known, _)| *by == kubeadm && known == template) {
            return Ok(text.clone());
        }
        let scratch = Scratch::new(self.root.clone())?;
        let root = self.root.as_str();
        let text = match template {
            Template::Etcd { configuration } => {
                scratch.write(ROOTED_CONFIGURATION, configuration)?;
                programs.output(&argv::kubeadm_write_etcd_manifest(root), LIMIT).await?;
                scratch.read("etc/kubernetes/manifests/etcd.yaml")?.unwrap_or_default()
            }
            Template::Addon { name, registry } => {
                programs
                    .output(&argv::kubeadm_print_default_addon(root, name, kubeadm, registry), LIMIT)
                    .await?
            }
        };
        rendered.push_front((kubeadm, template.clone(), text.clone()));
        rendered.truncate(REMEMBERED);
        Ok(text)
    }
}
