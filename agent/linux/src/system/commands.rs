//! Runs commands in two ways. Short commands run as child processes of the agent. Commands that
//! change the node run as transient systemd units.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use camino::Utf8PathBuf;
use liftlock_agent_host::idle::Idle;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::outputs;
use liftlock_agent_host::{
    Bounds, Commands, HostError, HostResult, Layout, Limits, Lines, Silent, Template, UnitState,
};
use liftlock_proto::argv::{self, Argv, kubeadm_api_version};
use liftlock_proto::version::KubernetesVersion;
use secrecy::SecretString;

use super::clean_output::is_key;
use super::outputs::Outputs;
use super::programs::Programs;
use super::scratch::Scratch;
use super::templates::Templates;
use super::units::{Allowed, Units};

/// How long systemd may take to restart journald.
const JOURNALD_RESTART_TIMEOUT: Duration = Duration::from_secs(30);

/// How long systemd may take to restart the agent. The agent itself stops within 20 s.
const AGENT_RESTART_TIMEOUT: Duration = Duration::from_mins(1);

/// The unit that upgrades the package of the agent.
const AGENT_UPGRADE: &str = "liftlock-upgrade-agent";

/// How long kubeadm may take to upload the certificates.
const UPLOAD_CERTS_TIMEOUT: Duration = Duration::from_mins(2);

/// Runs the commands of the steps.
#[derive(Debug, Clone)]
pub struct RealCommands {
    programs: Programs,
    units: Units,
    templates: Arc<Templates>,
    state_dir: Utf8PathBuf,
}

impl RealCommands {
    /// Creates a `RealCommands` that looks for programs in the folders of `path`, in this order.
    pub fn new(layout: &Layout, path: Vec<Utf8PathBuf>) -> Self {
        let programs = Programs::new(layout, path);
        let outputs = Outputs::new(outputs::folder(layout));
        let units = Units::new(programs.clone(), layout.state_dir.join("run"), outputs);
        let templates = Arc::new(Templates::new(layout));
        Self { programs, units, templates, state_dir: layout.state_dir.clone() }
    }

    /// Cleans up after a restart of the agent. Stops the leftover systemd units whose commands run
    /// without a lease. Also removes the files of units that no longer exist. Call this only before
    /// the agent runs its first command.
    pub async fn forget_lost_units(&self) -> HostResult<()> {
        self.units.forget_lost().await
    }

    /// Restarts journald after the machine's id has changed. Without a restart, journald would keep
    /// writing to the files of the old id, which journalctl does not show.
    pub async fn restart_journal(&self) -> HostResult<()> {
        self.programs.output(&argv::systemctl_restart_journal(), JOURNALD_RESTART_TIMEOUT).await.map(drop)
    }

    /// Starts the agent's own service, and enables it so that it starts at every boot. Restarts the
    /// agent if it is already running. Does not wait for the agent to connect.
    pub async fn start_agent(&self) -> HostResult<()> {
        self.programs.output(&argv::systemctl_enable_agent(), AGENT_RESTART_TIMEOUT).await?;
        self.programs.output(&argv::systemctl_restart_agent(), AGENT_RESTART_TIMEOUT).await.map(drop)
    }
}

#[async_trait]
impl Commands for RealCommands {
    async fn read(&self, argv: &Argv, limit: Duration) -> HostResult<String> {
        self.programs.output(argv, limit).await
    }

    async fn render(&self, kubeadm: KubernetesVersion, template: &Template) -> HostResult<String> {
        self.templates.render(&self.programs, kubeadm, template).await
    }

    async fn run(
        &self,
        permit: &Permit,
        unit: &str,
        argv: &Argv,
        bounds: &Bounds,
        lines: &dyn Lines,
    ) -> HostResult<()> {
        self.units.run(Allowed::ByLease(permit), unit, argv, bounds, lines).await
    }

    async fn run_undisturbing(
        &self,
        unit: &str,
        argv: &Argv,
        limits: Limits,
        lines: &dyn Lines,
    ) -> HostResult<()> {
        self.units.run(Allowed::AsHarmless, unit, argv, &limits.into(), lines).await
    }

    async fn upgrade_agent(&self, _: &Idle, argv: &Argv, limits: Limits) -> HostResult<()> {
        self.units.forget_ended(AGENT_UPGRADE).await?;
        self.units.run(Allowed::ToReplaceTheAgent, AGENT_UPGRADE, argv, &limits.into(), &Silent).await
    }

    async fn until_idle(&self, waits: &(dyn for<'a> Fn(&'a str) + Send + Sync)) -> HostResult<()> {
        self.units.until_idle(waits).await
    }

    async fn upload_certificates(&self, _: &Idle, version: KubernetesVersion) -> HostResult<SecretString> {
        // Pass kubeadm a configuration that sets `kubernetesVersion`. Otherwise kubeadm would look
        // up the newest release on the internet.
        let api = kubeadm_api_version(version);
        let configuration = format!(
            "apiVersion: {api}\nkind: InitConfiguration\n---\napiVersion: {api}\nkind: ClusterConfiguration\n\
             kubernetesVersion: {version}\n"
        );
        let scratch = Scratch::new(self.state_dir.join("invite"))?;
        let argv = argv::kubeadm_upload_certs(scratch.write("kubeadm.yaml", &configuration)?.as_str());
        let output = self.programs.output(&argv, UPLOAD_CERTS_TIMEOUT).await.map_err(without_keys)?;
        let key = output.lines().map(str::trim).find(|line| is_key(line));
        key.map(Into::into).ok_or_else(|| HostError::Malformed {
            what: format!("cannot use the output of `{}`", argv.join(" ")),
            why: "it contains no certificate key".to_owned(),
        })
    }

    async fn unit_state(&self, unit: &str) -> HostResult<UnitState> {
        self.units.state(unit).await
    }
}

/// Removes kubeadm's certificate keys from the output of the failed command in `error`.
fn without_keys(mut error: HostError) -> HostError {
    if let HostError::Command { output, .. }
    | HostError::CommandKilled { output, .. }
    | HostError::CommandLimit { output, .. } = &mut error
    {
        *output = output.lines().filter(|line| !is_key(line.trim())).collect::<Vec<_>>().join("\n");
    }
    error
}
