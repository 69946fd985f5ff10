//! Runs kubeadm.

use std::time::Duration;

use camino::Utf8Path;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::{StepFailure, StepPolicy};
use liftlock_agent_host::{HostError, HostResult, Limits, Replicas};
use liftlock_agent_node::backup::{Backup, kubeadm_folders};
use liftlock_agent_node::control_plane_folders;
use liftlock_agent_node::protect::kubeadm_files;
use liftlock_agent_node::protect::rules::{Program, Rules};
use liftlock_proto::argv::{Argv, with_patches};

use crate::components::static_pods::{self, OldContainers};
use crate::disturbance::Disturbance;
use crate::progress::meanwhile::meanwhile;
use crate::software::space::{MIB, mebibytes};
use crate::written::written_files::{self, Writer};
use crate::written::{config_maps, node_files};

/// The time limits of a kubeadm command. `silence` is the longest allowed time without output. This
/// limit is needed because kubeadm silently waits forever if `CoreDNS` never becomes ready.
/// `silence` must exceed five minutes: a healthy kubeadm may print nothing for that long while it
/// waits for a static pod to change (`UpgradeManifestTimeout`).
const LIMITS: Limits = Limits { time: Duration::from_mins(30), silence: Duration::from_mins(6) };

/// The retry policy for steps that run kubeadm. A short pause is enough, because each retry first
/// waits for the node to recover.
pub(crate) const RETRY: StepPolicy = StepPolicy { attempts: 2, pause: Duration::from_secs(1) };

/// The disk space in bytes that kubeadm needs in addition to its copy of etcd's data. This space
/// holds the manifests, and the data that etcd writes while kubeadm is making the copy.
const MARGIN: u64 = 64 << 20;

/// How often the files of a running `kubeadm join` are synced.
const SYNC_EVERY: Duration = Duration::from_secs(1);

/// A kubeadm command and its systemd unit. Each command has its own unit, so a restarted agent can
/// tell from the unit which command is running.
#[derive(Clone)]
pub(crate) struct Command {
    /// The command's short name, which is also the suffix of its systemd unit name.
    pub(crate) unit: &'static str,
    /// The command line, such as `kubeadm upgrade …`.
    pub(crate) argv: Argv,
}

/// The kubeadm commands that replace manifests. Each entry is a pair: the step that runs the
/// command, and the suffix of the command's systemd unit name.
const REPLACE_MANIFESTS: [(&str, &str); 7] = [
    ("kubeadm-downgrade", "kubeadm-apply"),
    ("kubeadm-downgrade", "kubeadm-apply-back"),
    ("kubeadm-upgrade-apply", "kubeadm-apply"),
    ("kubeadm-upgrade-apply", "kubeadm-apply-again"),
    ("kubeadm-upgrade-apply", "kubeadm-apply-back"),
    ("kubeadm-upgrade-node", "kubeadm-node"),
    ("upgrade-etcd", "kubeadm-etcd"),
];

/// Whether a kubeadm command of this plan is replacing manifests now. An earlier agent process may
/// have started such a command.
pub(crate) async fn replaces_manifests(cx: &Context) -> HostResult<bool> {
    for (step, unit) in REPLACE_MANIFESTS {
        let unit = Context { step, ..cx.clone() }.unit(unit);
        if cx.host.commands.unit_state(&format!("{unit}.service")).await?.main_pid != 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Command {
    /// Makes kubeadm apply the patches in `folder`. The patches preserve the operator's changes to
    /// the files that kubeadm overwrites.
    pub(crate) fn patched(self, folder: Option<&Utf8Path>) -> Self {
        Self { argv: with_patches(self.argv, folder.map(Utf8Path::as_str)), ..self }
    }

    /// What this `kubeadm upgrade` restarts on a control plane.
    pub(crate) fn disturbance(&self) -> Disturbance {
        let has = |wanted: &str| self.argv.iter().any(|word| word == wanted);
        if has("--etcd-upgrade=false") {
            return Disturbance::ApiServer;
        }
        // The forced repair of a half-upgraded node ignores the check with a Job.
        Disturbance::Kubeadm { creates_job: has("apply") && !has("--force") }
    }

    /// Whether this is the whole `kubeadm upgrade node`, and not one of its phases.
    pub(crate) fn upgrades_further_node(&self) -> bool {
        self.argv.get(2).is_some_and(|verb| verb == "node") && !self.argv.iter().any(|word| word == "phase")
    }

    /// Returns true if an earlier agent process started this command, and no agent has read the
    /// command's result yet.
    pub(crate) async fn is_there(&self, cx: &Context) -> HostResult<bool> {
        cx.is_running(self.unit).await
    }

    /// If an earlier agent process started this command, waits until it has ended. Ignores the
    /// command's result.
    pub(crate) async fn settle(&self, cx: &Context) -> HostResult<()> {
        if !self.is_there(cx).await? {
            return Ok(());
        }
        self.run_to_completion(cx)
            .await
            .or_else(|error| if error.is_command_failure() { Ok(()) } else { Err(error) })
    }

    /// Runs the command, or waits for it if it is already running. If the command exceeds a time
    /// limit, the error says what kubeadm was probably waiting for.
    pub(crate) async fn run(&self, cx: &Context) -> Result<(), StepFailure> {
        match self.run_to_completion(cx).await {
            Err(error @ HostError::CommandLimit { .. }) => {
                Err(StepFailure::Unproven(format!("{error}. Note: {}", diagnosis(cx).await)))
            }
            ended => Ok(ended?),
        }
    }

    /// Runs the command and waits until it exits. If the command is already running, waits for that
    /// process and starts no new one. Paths with the protection class `sealed` are read-only for
    /// the command.
    async fn run_to_completion(&self, cx: &Context) -> HostResult<()> {
        let (host, rules) = (&cx.host, Rules::load(&cx.host).await?);
        let mut bounds = rules.bounds(Program::Kubeadm, &host.layout, LIMITS);
        // If the command is already running, use its actual command line. That line may have more
        // options than `self.argv`, such as `--patches`.
        let argv = cx.running(self.unit).await?.unwrap_or_else(|| self.argv.clone());
        // `kubeadm join` and `kubeadm reset` write the CAs too, and no backup takes their work back.
        let upgrades = self.argv.get(1).is_some_and(|verb| verb == "upgrade");
        if upgrades {
            bounds.read_only.extend(kubeadm_files::others(host.files.as_ref(), &host.layout, &rules).await?);
        }
        let run = async {
            let ended = cx.run(self.unit, &argv, &bounds).await;
            node_files::make_durable(cx).await?;
            ended
        };
        if upgrades && let Some(backup) = Backup::find(cx).await? {
            let is_resumed = self.is_there(cx).await?;
            if !is_resumed {
                wait_for_unused_second(cx).await?;
                kubeadm_folders::note(cx, &backup.folder, true).await?;
            }
            let run = Box::pin(written_files::during(cx, &backup, Writer::Kubeadm, |_| true, run));
            let ended = if backup.index.role.is_control_plane() {
                Box::pin(config_maps::during(cx, &backup, is_resumed, run)).await
            } else {
                run.await
            };
            return ended.and(kubeadm_folders::note(cx, &backup.folder, false).await);
        }
        // Once a joining machine is a member of etcd, it needs its new credentials to leave again.
        let sync = async {
            while node_files::make_durable(cx).await.is_ok() {
                cx.host.clock.sleep(SYNC_EVERY).await;
            }
        };
        meanwhile(run, Box::pin(sync)).await
    }
}

/// kubeadm names the folders for its copies after the second, and [`written_files`] knows kubeadm's
/// changes by a new copy. So a run must not start in the second in which a killed one has made its copy.
async fn wait_for_unused_second(cx: &Context) -> HostResult<()> {
    let (names, now_ms) = (cx.host.files.list(&cx.host.layout.backups()).await?, cx.host.clock.unix_ms());
    // The rest of a name depends on the time zone.
    let second = format!("-{:02}", now_ms / 1000 % 60);
    if names.iter().any(|name| name.starts_with("kubeadm-") && name.ends_with(&second)) {
        cx.host.clock.sleep(Duration::from_millis(1000 - now_ms % 1000)).await;
    }
    Ok(())
}

/// Returns the probable reason why kubeadm hung without printing anything.
pub(crate) async fn diagnosis(cx: &Context) -> String {
    let kube = &cx.host.kube;
    // A worker has no static pods, and its kubelet may read only its own Node.
    if !cx.host.files.exists(&cx.host.layout.admin_kubeconfig()).await.unwrap_or(true) {
        return probable_reason(kube.node().await.err().as_ref().map(api_failure).as_slice());
    }
    let mut waits = Vec::new();
    match kube.nodes().await {
        Err(error) => waits.push(api_failure(&error)),
        Ok(nodes) => {
            let unready = nodes.iter().filter(|node| node.control_plane && !node.ready);
            waits.extend(unready.map(|node| format!("the control plane {} to be Ready", node.name)));
        }
    }
    if let Ok(Some(Replicas { wanted, ready: 0 })) = kube.cluster_dns().await {
        waits.push(format!("CoreDNS (0 of {wanted} pods are ready)"));
    }
    let expected = static_pods::expected(cx, None).await.unwrap_or_default();
    match static_pods::unlike_manifests(cx, &expected, None, OldContainers::MayLinger).await {
        Ok(findings) => {
            waits.extend(findings.into_iter().map(|finding| format!("a static pod. Cause: {finding}")));
        }
        Err(error) => {
            waits.push(format!("the container runtime, which the agent cannot use either. Cause: {error}"));
        }
    }
    probable_reason(&waits)
}

fn api_failure(error: &HostError) -> String {
    format!("the Kubernetes API, which the agent cannot use either. Cause: {error}")
}

/// Names everything that kubeadm may have waited for.
fn probable_reason(waits: &[String]) -> String {
    if waits.is_empty() {
        return "The agent found no reason why kubeadm hung".to_owned();
    }
    format!("kubeadm was probably waiting for {}", waits.join(". Note: kubeadm may also have waited for "))
}

/// Refuses to run kubeadm if there is no space for kubeadm's copy of etcd's data. kubeadm makes a
/// new copy in every run and never removes these copies. It does not copy the data of an external
/// etcd.
pub(crate) async fn require_space(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    if !static_pods::etcd_is_local(cx, Some(backup)).await? {
        return Ok(());
    }
    let files = &cx.host.files;
    let backups = cx.host.layout.backups();
    let etcd = control_plane_folders::etcd(files.as_ref(), &cx.host.layout).await?.data;
    let need = files.size_of_tree(&cx.host.layout.at(etcd.as_str())).await? + MARGIN;
    let free = files.space(&backups).await?.free;
    if free >= need {
        return Ok(());
    }
    let mut left = Vec::new();
    let mut held = 0;
    for name in files.list(&backups).await? {
        if name.starts_with(kubeadm_folders::ETCD) {
            held += files.size_of_tree(&backups.join(&name)).await?;
            left.push(name);
        }
    }
    let copies = if held == 0 {
        String::new()
    } else {
        let held = mebibytes(held);
        format!(
            ". Hint: To free {held} MiB, remove kubeadm's old etcd backups if you do not need them: {}",
            left.join(", ")
        )
    };
    Err(StepFailure::Refused(format!(
        "there is not enough space for kubeadm to copy etcd's data to {backups}. Cause: the copy and a margin of {} MiB need {} \
         MiB, but only {} MiB are free. Hint: Free some space on that file system, then run `liftlock retry \
         {}`{copies}",
        mebibytes(MARGIN),
        mebibytes(need),
        free / MIB,
        cx.node
    )))
}
