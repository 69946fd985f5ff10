//! Runs Liftlock's real programs on stand-in nodes: a coordinator, the agents, and `liftlock`
//! commands.

#![expect(clippy::disallowed_methods, reason = "tests use files and processes directly")]

pub mod binaries;
pub mod impostor;
pub mod journals;
pub mod keys;
pub mod network_process;
pub mod operator;
pub mod process;
pub mod proofs;
pub mod terminal;

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_standin::cluster::{Cluster, Shape};
use liftlock_standin::node::{PERSISTENT, REPLACE};
use liftlock_standin::pki::write_secret;
use liftlock_testing::scratch;
use tempfile::TempDir;

use crate::binaries::Binaries;
use crate::network_process::NetworkProcess;
use crate::operator::Operator;
use crate::process::{Output, Process};
use crate::terminal::OnTerminal;

/// How many seconds an agent waits for the API to become available.
const API_TIMEOUT: u32 = 20;

/// The folder that keeps a node's data while the node's system is replaced.
pub const STORE: &str = "/mnt/persistent/liftlock";

/// The path of the key file for [`Terms::export_key`]. Before a node's operating system is
/// replaced, the agent saves the node's data and encrypts it with this key. The key file survives
/// the replacement.
pub const EXPORT_KEY: &str = "/mnt/persistent/export.key";

/// How long a fleet may take to start. The limit is generous, because other tests may keep the test
/// machine busy.
const START_LIMIT: Duration = Duration::from_mins(1);

/// The agent's systemd unit. The agents get the environment variables that this unit sets.
const UNIT: &str = include_str!("../../../deploy/systemd/liftlock-agent.service");

/// The definition of the custom resource `UpgradePlan`.
const DEFINITION: &str = include_str!("../../../deploy/kubernetes/upgradeplans.yaml");
/// The roles that allow the coordinator to use `UpgradePlan` objects.
const ROLE: &str = include_str!("../../../deploy/kubernetes/rbac.yaml");

/// The service account that is bound to the roles in [`ROLE`].
const PLANS_ACCOUNT: &str = "system:serviceaccount:kube-system:liftlock-plans";

/// The Liftlock processes of a stand-in cluster: one coordinator, and one agent per node. All
/// processes end when the fleet is dropped.
#[derive(Debug)]
pub struct Fleet {
    // The order of the fields matters, because they are dropped in this order: first Liftlock's
    // processes, then the cluster, and last the folder with their files.
    agents: BTreeMap<String, Process>,
    network_processes: BTreeMap<String, NetworkProcess>,
    coordinator: Option<Process>,
    terms: Terms,
    /// The stand-in cluster.
    pub cluster: Cluster,
    binaries: &'static Binaries,
    port: u16,
    /// The address that agents get instead of that of the fleet's own coordinator.
    elsewhere: Option<String>,
    folder: TempDir,
}

/// The path of the program that the hook named `note` runs on each node.
pub const NOTE: &str = "/usr/local/sbin/note";

/// The folder with packages and images for nodes that have neither a package repository nor an
/// image registry.
pub const OFFLINE: &str = "/var/lib/offline";

/// The port for the agents' metrics. If [`Terms::metrics`] is set, each agent listens on this port
/// at its node's address.
pub const METRICS_PORT: u16 = 7445;

/// Settings of a fleet that a test can change.
#[derive(Debug, Clone, Copy, Default)]
pub struct Terms {
    /// The number of seconds after which a lease expires unless it is renewed. Set a short time if
    /// the test waits for a lease to expire.
    pub lease_ttl: Option<u32>,
    /// How many seconds an agent waits while the Kubernetes API is unavailable. If a test expects a
    /// step to hit this timeout, set a low value.
    pub api_timeout: Option<u32>,
    /// Whether each agent is configured with a command that replaces its node's whole operating
    /// system.
    pub redeploy: bool,
    /// Whether each agent's configuration has the hook `note`, which runs the program [`NOTE`].
    pub hooks: bool,
    /// Whether each node gets its packages and images from the folder [`OFFLINE`] instead of the
    /// network.
    pub offline: bool,
    /// The coordinator watches the folder [`Fleet::plans`], and applies the document in it.
    pub follow_plans: bool,
    /// Whether the coordinator watches and applies `UpgradePlan` objects. The coordinator then gets
    /// its permissions from the manifests in deploy/kubernetes.
    pub follow_objects: bool,
    /// Whether the coordinator uses a list of approved versions. The list is in the file
    /// [`Fleet::catalogue`].
    pub catalogue: bool,
    /// The coordinator's setting `on-node`: the node on which the coordinator runs.
    pub on_node: Option<&'static str>,
    /// Whether `api-detour` is off. A simulated node has no nftables, so plans otherwise warn about it.
    pub without_detour: bool,
    /// Whether the agents serve metrics.
    pub metrics: bool,
    /// How many of the operators in [`keys::SIGNERS`] must sign a plan before the agents run it.
    /// With 0, the agents accept unsigned plans.
    pub signatures: usize,
    /// Whether the agent encrypts its export. The export is the data that the agent saves before
    /// the node's operating system is replaced. This field has an effect only with
    /// [`Self::redeploy`]. The test must write the key to the file [`EXPORT_KEY`] on each node.
    pub export_key: bool,
    /// The executable to run as the coordinator, for example that of an earlier release. `None`
    /// selects the current version.
    pub coordinator: Option<&'static Utf8Path>,
    /// The executable that the agents run, for example from an earlier release. `None` selects the
    /// current version.
    pub agent: Option<&'static Utf8Path>,
}

impl Fleet {
    /// Creates a cluster, and starts one coordinator. Then starts an agent on each node, and waits
    /// until every node has reported its facts.
    pub async fn start(shape: &Shape) -> Result<Self> {
        Self::start_on(shape, Terms::default()).await
    }

    /// Like [`Self::start`], but with these settings.
    pub async fn start_on(shape: &Shape, terms: Terms) -> Result<Self> {
        let mut fleet = Self::without_agents_on(shape, terms).await?;
        let nodes = fleet.nodes();
        for node in &nodes {
            fleet.start_agent(node).await?;
        }
        fleet
            .operator()
            .await?
            .wait_for_facts(&nodes, START_LIMIT)
            .await
            .with_context(|| fleet.end_of_logs())?;
        Ok(fleet)
    }

    /// Like [`Self::start`], but does not start or enrol any agents.
    pub async fn without_agents(shape: &Shape) -> Result<Self> {
        Self::without_agents_on(shape, Terms::default()).await
    }

    /// Like [`Self::without_agents`], but with these settings.
    pub async fn without_agents_on(shape: &Shape, terms: Terms) -> Result<Self> {
        let binaries = Binaries::find()?;
        let folder = scratch::folder()?;
        let path = Utf8Path::from_path(folder.path()).context("the temporary folder's name is not UTF-8")?;
        let cluster = Cluster::start(&path.join("cluster"), &binaries.standin, shape).await?;
        fs::create_dir_all(path.join("log"))?;
        let mut fleet = Self {
            agents: BTreeMap::new(),
            network_processes: BTreeMap::new(),
            coordinator: None,
            terms,
            cluster,
            binaries,
            port: free_port()?,
            elsewhere: None,
            folder,
        };
        if terms.follow_objects {
            fleet.cluster.apply(DEFINITION)?;
            fleet.cluster.apply(ROLE)?;
            write_secret(&fleet.plans_kubeconfig(), &fleet.cluster.kubeconfig(PLANS_ACCOUNT)?)?;
        }
        fleet.start_coordinator().await?;
        Ok(fleet)
    }

    /// The kubeconfig with which the coordinator watches `UpgradePlan` objects
    /// ([`Terms::follow_objects`]).
    pub fn plans_kubeconfig(&self) -> Utf8PathBuf {
        self.folder().join("plans.kubeconfig")
    }

    /// The folder in which the coordinator looks for an `UpgradePlan` document
    /// ([`Terms::follow_plans`]). The test must create this folder.
    pub fn plans(&self) -> Utf8PathBuf {
        self.folder().join("plans")
    }

    /// The folder with all files of the fleet and its cluster.
    pub fn folder(&self) -> &Utf8Path {
        Utf8Path::from_path(self.folder.path()).unwrap_or(Utf8Path::new(""))
    }

    /// The names of all nodes, control planes first.
    pub fn nodes(&self) -> Vec<String> {
        self.cluster.machines().map(|machine| machine.facts.name.clone()).collect()
    }

    /// The coordinator's state folder.
    pub fn coordinator_state(&self) -> Utf8PathBuf {
        self.folder().join("coordinator")
    }

    /// The file with the list of approved versions. It exists only if a test writes it.
    pub fn catalogue(&self) -> Utf8PathBuf {
        self.folder().join("catalogue.toml")
    }

    /// The coordinator's address.
    pub fn url(&self) -> String {
        format!("https://127.0.0.1:{}", self.port)
    }

    /// Makes the agents that start from now on use coordinators that the test runs itself.
    pub fn send_agents_to(&mut self, url: String) {
        self.elsewhere = Some(url);
    }

    /// The folder with the local operator's identity.
    pub fn operator_identity(&self) -> Utf8PathBuf {
        self.coordinator_state().join("operator")
    }

    fn log(&self, name: &str) -> Utf8PathBuf {
        self.folder().join("log").join(name)
    }

    /// The log of the coordinator or of a node's agent. `name` is `coordinator` or the node's name.
    pub fn log_of(&self, name: &str) -> String {
        fs::read_to_string(self.log(name)).unwrap_or_default()
    }

    /// The last lines of every log, for the message of a failing test.
    pub fn end_of_logs(&self) -> String {
        let names = self.nodes().into_iter().chain(["coordinator".to_owned()]);
        let sections = names.map(|name| {
            let log = self.log_of(&name);
            let lines: Vec<&str> = log.lines().rev().take(12).collect();
            let tail: Vec<&str> = lines.into_iter().rev().collect();
            format!("--- {name}\n{}\n", tail.join("\n"))
        });
        sections.collect()
    }

    /// Starts the coordinator, and waits until it answers.
    pub async fn start_coordinator(&mut self) -> Result<()> {
        let (terms, config) = (self.terms, self.coordinator_config());
        let options = [
            Some(format!("--listen=127.0.0.1:{}", self.port)),
            Some(format!("--state-dir={}", self.coordinator_state())),
            Some("--name=127.0.0.1".to_owned()),
            terms.lease_ttl.map(|seconds| format!("--lease-ttl={seconds}")),
            terms.follow_plans.then(|| format!("--plans={}", self.plans())),
            terms.follow_objects.then(|| format!("--plans-kubeconfig={}", self.plans_kubeconfig())),
            terms.catalogue.then(|| format!("--catalogue={}", self.catalogue())),
            terms.on_node.map(|node| format!("--on-node={node}")),
            config.exists().then(|| format!("--config={config}")),
        ];
        let arguments: Vec<String> =
            std::iter::once("serve".to_owned()).chain(options.into_iter().flatten()).collect();
        let program = terms.coordinator.unwrap_or(&self.binaries.liftlock);
        let log = self.log("coordinator");
        self.coordinator = Some(Process::start(self.binaries, program, &arguments, &[], &log)?);
        let end = tokio::time::Instant::now() + START_LIMIT;
        loop {
            let failure = match self.operator().await {
                Ok(mut operator) => match operator.nodes().await {
                    Ok(_) => return Ok(()),
                    Err(error) => error,
                },
                Err(error) => error,
            };
            let ended = self.coordinator.as_mut().is_none_or(|process| !process.runs());
            if ended || tokio::time::Instant::now() > end {
                let what = if ended {
                    "has ended. Its log says why".to_owned()
                } else {
                    format!("does not answer: {failure:#}")
                };
                bail!("the coordinator {what}\n{}", self.log_of("coordinator"));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Restarts the coordinator with this configuration, and waits until every agent is connected
    /// again.
    pub async fn reconfigure_coordinator(&mut self, config: &str) -> Result<()> {
        self.kill_coordinator()?;
        write_secret(&self.coordinator_config(), config)?;
        self.start_coordinator().await?;
        let nodes: Vec<String> = self.agents.keys().cloned().collect();
        self.operator().await?.wait_for_facts(&nodes, START_LIMIT).await
    }

    fn coordinator_config(&self) -> Utf8PathBuf {
        self.folder().join("coordinator.toml")
    }

    /// Kills the coordinator with SIGKILL.
    pub fn kill_coordinator(&mut self) -> Result<()> {
        self.coordinator.take().context("the coordinator does not run")?.kill()
    }

    /// Replaces the coordinator's program with the current version, as a package manager does.
    pub async fn upgrade_coordinator(&mut self) -> Result<()> {
        self.kill_coordinator()?;
        self.terms.coordinator = None;
        self.start_coordinator().await
    }

    /// Connects to the coordinator as the local operator.
    pub async fn operator(&self) -> Result<Operator> {
        Operator::connect(&self.operator_identity()).await
    }

    /// Creates a join token with `liftlock token create` and these arguments.
    pub async fn token(&self, arguments: &[&str]) -> Result<String> {
        let output = self.cli(&[&["token", "create"], arguments].concat()).await?.success()?;
        let token = output.stdout.split_whitespace().find(|word| word.starts_with("liftlock1."));
        token.map(str::to_owned).with_context(|| format!("no token in {:?}", output.stdout))
    }

    /// Configures a node's agent and starts it as systemd would. If the agent has no identity, it
    /// enrols with a new token.
    pub async fn start_agent(&mut self, node: &str) -> Result<()> {
        let machine = self.cluster.machine(node)?;
        let folder = machine.tree.at("/etc/liftlock");
        fs::create_dir_all(&folder)?;
        let (config, token) = (folder.join("agent.toml"), folder.join("join-token"));
        if !machine.tree.agent_state().join("identity/cert.pem").exists() {
            write_secret(&token, &self.token(&["--node", node]).await?)?;
        }
        let text = format!(
            "coordinator = \"{}\"\nnode = \"{node}\"\nstate-dir = \"{}\"\nroot = \"{}\"\npath = [\"{}\"]\n\
             runtime-endpoint = \"unix://{}\"\netcd-endpoint = \"https://{}:2379\"\napi-timeout = \"{}s\"\n",
            self.elsewhere.clone().unwrap_or_else(|| self.url()),
            machine.tree.agent_state(),
            machine.tree.root(),
            machine.tree.programs(),
            machine.tree.runtime_socket(),
            machine.facts.address,
            self.terms.api_timeout.unwrap_or(API_TIMEOUT),
        );
        let metrics = format!("metrics-listen = \"{}:{METRICS_PORT}\"\n", machine.facts.address);
        let redeploy = format!(
            "[redeploy]\ncommand = [\"{REPLACE}\"]\nstore = \"{STORE}\"\nkeeps = [\"{PERSISTENT}\"]\n"
        );
        let signing = keys::signing_table(self.terms.signatures)?;
        // Keep the top-level settings first. In TOML, a setting after a `[table]` header belongs to
        // that table.
        let tables = [
            (self.terms.without_detour, "api-detour = false\n".to_owned()),
            (self.terms.metrics, metrics),
            (self.terms.offline, format!("[packages]\ndirectory = \"{OFFLINE}\"\n")),
            (self.terms.hooks, format!("[hooks.note]\ncommand = [\"{NOTE}\"]\n")),
            (self.terms.signatures > 0, signing),
            (self.terms.redeploy, redeploy),
            (self.terms.export_key, format!("key-file = \"{EXPORT_KEY}\"\n")),
        ];
        let wanted = tables.into_iter().filter(|(wanted, _)| *wanted).map(|(_, table)| table);
        fs::write(&config, text + &wanted.collect::<String>())?;
        self.start_configured_agent(node)
    }

    /// Starts a node's agent with the configuration that is on the node.
    fn start_configured_agent(&mut self, node: &str) -> Result<()> {
        let folder = self.cluster.machine(node)?.tree.at("/etc/liftlock");
        let (config, token) = (folder.join("agent.toml"), folder.join("join-token"));
        let mut arguments = vec!["run", "--config", config.as_str()];
        if token.exists() {
            arguments.extend(["--token-file", token.as_str()]);
        }
        self.run_agent(node, &arguments)
    }

    fn run_agent(&mut self, node: &str, arguments: &[&str]) -> Result<()> {
        let environment: Vec<(&str, &str)> =
            UNIT.lines().filter_map(|line| line.strip_prefix("Environment=")).flat_map(assignments).collect();
        let log = self.log(node);
        let agent = self.terms.agent.unwrap_or(&self.binaries.agent);
        let socket = self.folder().join(format!("{node}.sock"));
        if !self.network_processes.contains_key(node)
            && let Some(network) = NetworkProcess::start(self.binaries, agent, &socket, &log)?
        {
            self.network_processes.insert(node.to_owned(), network);
        }
        let split =
            self.network_processes.contains_key(node).then_some(["--network-socket", socket.as_str()]);
        let arguments: Vec<&str> = arguments.iter().copied().chain(split.into_iter().flatten()).collect();
        let process = Process::start(self.binaries, agent, &arguments, &environment, &log)?;
        let tree = &self.cluster.machine(node)?.tree;
        fs::write(tree.agent_pid(), process.id().to_string())?;
        if !tree.agent_log().exists() {
            std::os::unix::fs::symlink(&log, tree.agent_log())?;
        }
        self.agents.insert(node.to_owned(), process);
        Ok(())
    }

    /// Returns the arguments for `liftlock-agent redeploy import`. This command restores a node's
    /// saved data from [`STORE`] after the node's operating system has been replaced.
    fn import_command(&self, node: &str) -> Result<Vec<String>> {
        let tree = &self.cluster.machine(node)?.tree;
        let key = self.terms.export_key.then(|| format!("--key-file={EXPORT_KEY}"));
        let arguments = [
            "redeploy".to_owned(),
            "import".to_owned(),
            format!("--store={STORE}"),
            format!("--root={}", tree.root()),
            format!("--state-dir={}", tree.agent_state()),
            format!("--node={node}"),
        ];
        Ok(arguments.into_iter().chain(key).collect())
    }

    /// Starts importing a node's saved data into the node's new operating system. Does not wait
    /// for the import to end.
    pub fn start_import(&self, node: &str) -> Result<Process> {
        let command = self.import_command(node)?;
        Process::start(self.binaries, &self.binaries.agent, &command, &[], &self.log(node))
    }

    /// Waits until a node's system has been replaced and its old agent has exited. Then imports the
    /// node's saved data, and starts a new agent with the imported configuration.
    pub async fn start_new_system(&mut self, node: &str, limit: Duration) -> Result<()> {
        if let Some(mut agent) = self.agents.remove(node) {
            agent.ended(limit).await?;
        }
        let tree = self.cluster.machine(node)?.tree.clone();
        let replaced = |_: &Cluster| tree.at("/etc/os-release").exists();
        self.cluster.wait_for("the new system", limit, replaced).await?;
        process::run(&self.binaries.agent, &self.import_command(node)?, &[]).await?.success()?;
        self.run_agent(node, &["run", "--config", tree.at("/etc/liftlock/agent.toml").as_str()])
    }

    /// Kills a node's agent with SIGKILL. Its commands keep running, because they are separate
    /// systemd units.
    pub fn kill_agent(&mut self, node: &str) -> Result<()> {
        self.agents.remove(node).with_context(|| format!("no agent runs on {node}"))?.kill()
    }

    /// Restarts every agent that has ended, as systemd does.
    pub fn restart_ended_agents(&mut self) -> Result<()> {
        self.network_processes.values_mut().try_for_each(NetworkProcess::restart_if_ended)?;
        let ended = self.agents.iter_mut().filter_map(|(node, agent)| (!agent.runs()).then(|| node.clone()));
        ended.collect::<Vec<String>>().iter().try_for_each(|node| self.start_configured_agent(node))
    }

    /// Restarts every process of the fleet that has exited, as systemd does. If the coordinator is
    /// restarted, waits until it answers.
    pub async fn restart_ended(&mut self) -> Result<()> {
        if self.coordinator.as_mut().is_some_and(|coordinator| !coordinator.runs()) {
            self.start_coordinator().await?;
        }
        self.restart_ended_agents()
    }

    /// Replaces the program of every agent with the current version, as a package manager does.
    pub async fn upgrade_agents(&mut self) -> Result<()> {
        self.terms.agent = None;
        for node in self.nodes() {
            self.kill_agent(&node)?;
            self.start_agent(&node).await?;
        }
        Ok(())
    }

    /// Sets the number of signatures that a plan needs ([`Terms::signatures`]). Only agents that
    /// start after this call use the new number.
    pub fn require_signatures(&mut self, signatures: usize) {
        self.terms.signatures = signatures;
    }

    /// Writes an operator's private key to a file, and returns the path for `--sign`.
    pub fn key_of(&self, operator: &str) -> Result<String> {
        let file = self.folder().join(format!("{operator}.key"));
        write_secret(&file, &keys::private_key(operator).to_openssh(ssh_key::LineEnding::LF)?)?;
        Ok(file.into_string())
    }

    /// The network process of a node's agent.
    pub fn network_process(&mut self, node: &str) -> Result<&mut NetworkProcess> {
        self.network_processes
            .get_mut(node)
            .with_context(|| format!("the agent on {node} has no network process"))
    }

    /// The root process of a node's agent.
    pub fn agent(&mut self, node: &str) -> Result<&mut Process> {
        self.agents.get_mut(node).with_context(|| format!("no agent runs on {node}"))
    }

    /// Limits the size of every file that a node's agent writes.
    pub fn limit_file_size(&mut self, node: &str, bytes: u64) -> Result<()> {
        self.agent(node)?.limit_file_size(Some(bytes))
    }

    /// Limits the size of every file that the coordinator writes, or lifts the limit.
    pub fn limit_coordinators_files(&self, bytes: Option<u64>) -> Result<()> {
        self.coordinator.as_ref().context("the coordinator does not run")?.limit_file_size(bytes)
    }

    /// The process IDs of the coordinator, of the agents, and of the systemd units on the nodes.
    pub fn processes(&self) -> Vec<u32> {
        let units = self.cluster.machines().flat_map(|machine| {
            let units = machine.systemd.running_units();
            units.into_iter().filter_map(|unit| machine.systemd.main_pid(&unit)).collect::<Vec<_>>()
        });
        let networks = self.network_processes.values().filter_map(NetworkProcess::process);
        self.agents.values().chain(networks).chain(&self.coordinator).map(Process::id).chain(units).collect()
    }

    /// Runs `liftlock-agent` with these arguments and waits until it exits.
    pub async fn agent_program(&self, arguments: &[&str]) -> Result<Output> {
        process::run(&self.binaries.agent, arguments, &[]).await
    }

    /// Runs `liftlock` with the local operator's identity.
    pub async fn cli(&self, arguments: &[&str]) -> Result<Output> {
        self.cli_as(&self.operator_identity(), arguments).await
    }

    /// Runs `liftlock` with the identity that is stored in the folder `identity`.
    pub async fn cli_as(&self, identity: &Utf8Path, arguments: &[&str]) -> Result<Output> {
        self.cli_reading(identity, arguments, "").await
    }

    /// Runs `liftlock` as the local operator, with a text on its standard input.
    pub async fn cli_with_input(&self, arguments: &[&str], input: &str) -> Result<Output> {
        self.cli_reading(&self.operator_identity(), arguments, input).await
    }

    /// Runs `liftlock` on a terminal, as the local operator. `typed` is the keyboard input.
    pub async fn cli_on_terminal(&self, arguments: &[&str], typed: &str) -> Result<Output> {
        let (identity, home) = (self.operator_identity(), self.folder().join("home"));
        let environment = environment(&identity, &home);
        process::run_on_terminal(&self.binaries.liftlock, arguments, &environment, typed).await
    }

    /// Starts `liftlock` on a terminal, as the local operator. Does not wait for it to exit.
    pub fn start_cli_on_terminal(&self, arguments: &[&str]) -> Result<OnTerminal> {
        let (identity, home) = (self.operator_identity(), self.folder().join("home"));
        OnTerminal::start(&self.binaries.liftlock, arguments, &environment(&identity, &home))
    }

    async fn cli_reading(&self, identity: &Utf8Path, arguments: &[&str], input: &str) -> Result<Output> {
        let home = self.folder().join("home");
        let environment = environment(identity, &home);
        process::run_with_input(&self.binaries.liftlock, arguments, &environment, input).await
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.agents.clear();
        self.network_processes.clear();
        self.coordinator = None;
        // Stop the commands on every node. Otherwise a running kubeadm could write into the fleet's
        // folder while the folder is being removed.
        for machine in self.cluster.machines() {
            machine.systemd.cut_power();
        }
    }
}

/// The environment variables with which the tests run `liftlock`.
fn environment<'a>(identity: &'a Utf8Path, home: &'a Utf8Path) -> [(&'a str, &'a str); 4] {
    [("LIFTLOCK_IDENTITY", identity.as_str()), ("HOME", home.as_str()), ("NO_COLOR", "1"), ("COLUMNS", "110")]
}

/// The assignments in a line such as `A=1 B=2`.
fn assignments(line: &str) -> impl Iterator<Item = (&str, &str)> {
    line.split(' ').filter_map(|word| word.split_once('='))
}

/// Finds a free port for the coordinator. The coordinator keeps this port after a restart, so that
/// the agents can connect again.
///
/// The port is left in `TIME_WAIT`. For a minute, the kernel then gives it only to a server that asks
/// for it, and not to another test.
pub fn free_port() -> Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let _client = TcpStream::connect(address)?;
    // The side that closes first has to wait.
    drop(listener.accept()?);
    Ok(address.port())
}
