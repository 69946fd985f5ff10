//! Runs `kubeadm join` on a machine that belongs to no cluster.
//!
//! The agent asks for the credentials immediately before the join. The agent keeps them in a file
//! only while kubeadm runs. They never appear in the plan, the journal or the command line. An
//! interrupted join cannot continue, because kubeadm's preflight checks refuse a machine with
//! traces of an earlier join (cmd/kubeadm/app/preflight/checks.go, `RunJoinNodeChecks`). So the
//! step resets the machine and starts a new join.

use std::sync::Arc;

use async_trait::async_trait;
use camino::Utf8PathBuf;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::{HostResult, Layout, RuntimeEndpoint};
use liftlock_agent_node::cluster_ca;
use liftlock_agent_node::invitation::{Invitation, Invitations};
use liftlock_proto::argv::{self, JOIN_CONFIGURATION, kubeadm_api_version};
use liftlock_proto::plan::Role;
use liftlock_proto::version::KubernetesVersion;
use secrecy::{ExposeSecret, SecretString};
use serde_json::{Map, Value, json};

use super::{kubeadm_reset, spare_member};
use crate::kubeadm::command::{Command, RETRY};
use crate::kubeadm::traces::{has_cluster_files, has_traces};
use crate::progress::api::retry_transient;
use crate::progress::mark::Mark;

/// The file name of the cluster's CA.
const CA: &str = "ca.crt";

pub(crate) struct KubeadmJoin {
    pub(crate) version: KubernetesVersion,
    pub(crate) role: Role,
    pub(crate) ignore_preflight_errors: Vec<String>,
    pub(crate) invitations: Arc<dyn Invitations>,
}

fn configuration_path(layout: &Layout) -> Utf8PathBuf {
    layout.state_dir.join(JOIN_CONFIGURATION)
}

impl KubeadmJoin {
    fn command(&self, cx: &Context) -> Command {
        let path = configuration_path(&cx.host.layout);
        Command {
            unit: "kubeadm-join",
            argv: argv::kubeadm_join(path.as_str(), &self.ignore_preflight_errors),
        }
    }

    async fn write_configuration(&self, cx: &Context) -> Result<(), StepFailure> {
        let invitation = self.invitations.ask(&cx.permit()?, &cx.plan).await?;
        if let Some(folder) = &invitation.certificates_dir
            && cluster_ca::in_folder(&cx.host, folder)
                .await
                .is_ok_and(|known| known == invitation.ca_cert_hashes)
        {
            // An earlier join has left this cluster's CA file here. kubeadm refuses to run while
            // the file exists, so remove it. kubeadm will write it again. If the file contains a
            // different CA, keep it: only an operator may decide to remove it.
            let ca = cx.host.layout.at(folder.join(CA).as_str());
            cx.host.files.remove_file(&cx.permit()?, &ca).await?;
        }
        let configuration = self.configuration(cx, &invitation, cx.host.runtime.endpoint().await.ok());
        let path = configuration_path(&cx.host.layout);
        let text = configuration.expose_secret().as_bytes();
        Ok(cx.host.files.write(&cx.permit()?, &path, text, 0o600).await?)
    }

    /// Creates the `JoinConfiguration` for kubeadm, in JSON, which is valid YAML. The configuration
    /// sets no address for this node's API server. So kubeadm chooses the default address, as it
    /// does for `kubeadm join --control-plane`.
    fn configuration(
        &self,
        cx: &Context,
        invitation: &Invitation,
        runtime: Option<RuntimeEndpoint>,
    ) -> SecretString {
        let registration = match runtime {
            // kubeadm cannot choose between several container runtimes. So give it the socket of
            // the runtime that has the images.
            Some(RuntimeEndpoint { url, is_one_of_several: true }) => {
                json!({"name": cx.node.as_str(), "criSocket": url})
            }
            _ => json!({"name": cx.node.as_str()}),
        };
        let mut fields = Map::new();
        if let (true, Some(key)) = (self.role.is_control_plane(), &invitation.certificate_key) {
            fields.insert("controlPlane".to_owned(), json!({"certificateKey": key.expose_secret()}));
        }
        if let Some(folder) = &invitation.certificates_dir {
            fields.insert("caCertPath".to_owned(), json!(folder.join(CA)));
        }
        let mut configuration = json!({
            "apiVersion": kubeadm_api_version(self.version),
            "kind": "JoinConfiguration",
            "nodeRegistration": registration,
            "discovery": {"bootstrapToken": {
                "token": invitation.token.whole().expose_secret(),
                "apiServerEndpoint": invitation.api_server,
                "caCertHashes": invitation.ca_cert_hashes,
            }},
        });
        if let Some(object) = configuration.as_object_mut() {
            object.append(&mut fields);
        }
        SecretString::from(Value::to_string(&configuration))
    }

    /// Removes what an interrupted join has left.
    async fn reset(&self, cx: &Context) -> Result<(), StepFailure> {
        if self.role.is_control_plane() {
            if cx.host.files.exists(&cx.host.layout.admin_kubeconfig()).await? {
                // kubeadm needs the API to remove even a member that has no data yet. If the API stays
                // away, the next wait decides.
                retry_transient(cx, || cx.host.kube.kubeadm_config_version()).await.ok();
            }
            spare_member::wait(cx).await?;
        }
        kubeadm_reset::reset(cx, self.role).await
    }

    async fn forget_configuration(cx: &Context) -> HostResult<()> {
        cx.host.files.remove_file(&cx.permit()?, &configuration_path(&cx.host.layout)).await
    }
}

#[async_trait]
impl StepRunner for KubeadmJoin {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let path = configuration_path(&cx.host.layout);
        let mark = Mark::read(cx).await?.is_some_and(|mark| mark.version == self.version);
        let joined = cx.host.files.exists(&cx.host.layout.kubelet_kubeconfig()).await?;
        // No other step removes the file with the join credentials. So this step counts as done
        // only after that file is gone.
        let forgotten = !cx.host.files.exists(&path).await?;
        Ok(match (mark && joined && forgotten, has_traces(cx, self.role).await?) {
            (true, _) => Observed::Done,
            (false, true) => Observed::Partial,
            (false, false) => Observed::Absent,
        })
    }

    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        if has_cluster_files(cx).await? {
            // The error message below suggests a command to reset the machine. That command must
            // not delete the data of an unrelated etcd. If etcd's manifest is missing, kubeadm has
            // not installed etcd here, so any etcd data is unrelated.
            let has_member = cx.host.files.exists(&cx.host.layout.manifests().join("etcd.yaml")).await?;
            let role = if has_member { Role::ControlPlane } else { Role::Worker };
            return Err(StepFailure::Refused(format!(
                "{0} cannot join the cluster: the machine already belongs to a cluster, or has a cluster's \
                 files in /etc/kubernetes. Hint: Check what this machine is used for. If no cluster needs \
                 the machine, run `{1}` on {0}. Then run `liftlock retry {0}`",
                cx.node,
                argv::kubeadm_reset(role).join(" ")
            )));
        }
        if has_traces(cx, self.role).await? {
            return Err(StepFailure::Refused(format!(
                "{0} cannot become a control plane: /var/lib/etcd already contains etcd data, and kubeadm \
                 needs this folder for the new etcd member. Hint: If the data is still needed, run \
                 `liftlock abort` and choose another machine. Hint: If the data is not needed, empty the \
                 folder and run `liftlock retry {0}`",
                cx.node
            )));
        }
        Ok(PreState::Null)
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let command = self.command(cx);
        if !command.is_there(cx).await? {
            // A `Mark` records that `kubeadm join` has succeeded. Remove any old `Mark`, because
            // the machine may have joined earlier and then been reset.
            Mark::remove(cx).await?;
            if has_traces(cx, self.role).await? {
                self.reset(cx).await?;
            }
            cx.timed(TimeSpent::Wait, self.write_configuration(cx)).await?;
        }
        let joined = command.run(cx).await;
        Self::forget_configuration(cx).await?;
        joined?;
        Ok(Mark { version: self.version, seen: [].into() }.write(cx).await?)
    }

    /// Refuses the rollback if the machine has files from a Kubernetes cluster. These files show
    /// that the join may have succeeded. The machine may already run pods or an etcd member, so it
    /// must be removed from the cluster like any other node.
    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        self.command(cx).settle(cx).await?;
        Self::forget_configuration(cx).await?;
        if !has_traces(cx, self.role).await? {
            return Ok(());
        }
        Err(StepFailure::Refused(format!(
            "{} has started to join the cluster, and a join cannot be rolled back. Hint: Run `liftlock \
             abort`. `liftlock status` then shows how to remove the node from the cluster",
            cx.node
        )))
    }

    fn policy(&self) -> StepPolicy {
        RETRY
    }
}
