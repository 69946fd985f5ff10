//! `liftlock-agent`: the service on every node.

use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::os::fd::AsFd as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use camino::{Utf8Path, Utf8PathBuf};
use clap::Parser;
use clap_mangen::Man;
use liftlock_agent::command_line::{
    Cli, JoinArgs, LogFormat, NodeArgs, RedeployVerb, RuntimeVerb, Verb, command,
};
use liftlock_agent::config::{Config, Settings};
use liftlock_agent::identity::{Enrolled, IdentityError, IdentityStore};
use liftlock_agent::metrics;
use liftlock_agent::network::process;
use liftlock_agent::network::relay::Relay;
use liftlock_agent::session::enrolling;
use liftlock_agent::session::{Agent, AgentContext, PINNED_CA, Threads, TlsTransport, Transport};
use liftlock_agent_host::Clock;
use liftlock_agent_host::disk::Disk;
use liftlock_agent_linux::LocalDisk;
use liftlock_agent_linux::system::{InstanceLock, RealCommands, lock_holder, lock_instance_within};
use liftlock_agent_linux::{detour_process, sandbox, system};
use liftlock_agent_node::redeploy::import::Imported;
use liftlock_agent_node::{cluster_ca, invitation};
use liftlock_agent_steps as steps;
use liftlock_proto::causes::causes;
use liftlock_proto::message;
use liftlock_proto::name::NodeName;
use liftlock_trust::enrollment::EnrollmentError;
use liftlock_trust::join_token::JoinToken;
use sd_notify::NotifyState;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tonic::Code;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

/// How long the agent waits at startup for its previous process to exit. That process may have been
/// killed only a moment ago.
const PREVIOUS_EXIT_TIMEOUT: Duration = Duration::from_secs(3);

fn main() -> ExitCode {
    let Cli { log_format, verb } = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return print_usage(&error),
    };
    liftlock_proto::crypto::install();
    log(log_format);
    let result = match verb {
        Verb::Run { network_socket, node } => with_runtime(run(network_socket.map(Relay), node)),
        Verb::Network { listen } => with_runtime(network(listen)),
        Verb::Detour { cut, servers } => with_runtime(async {
            detour_process::run(servers, cut).await.context("cannot pass clients to other control planes")
        }),
        Verb::Sandbox { pipes } => sandbox::process::run(&pipes),
        Verb::Enroll(args) => with_runtime(enroll(args)),
        Verb::Join(args) => with_runtime(join(args)),
        Verb::Facts(args) => with_runtime(facts(args)),
        Verb::Keys(args) => with_runtime(keys(args)),
        Verb::Redeploy(RedeployVerb::Import { store, key_file, node }) => {
            with_runtime(import(store, key_file, node))
        }
        Verb::Runtime(RuntimeVerb::Running { names, node }) => with_runtime(running(&names, node)),
        Verb::Runtime(RuntimeVerb::Pull { image, node }) => with_runtime(pull(&image, node)),
        Verb::Man { dir } => manual(&dir),
    };
    if let Err(error) = result {
        let mut text = causes(error.as_ref());
        if matches!(log_format, LogFormat::Text) && io::stderr().is_terminal() {
            text = message::parts(&text).join("\n  ");
        }
        tracing::error!("{text}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Prints a usage error, the help or the version. Unlike [`clap::Error::exit`], this function fails
/// if the help or the version cannot be written.
fn print_usage(error: &clap::Error) -> ExitCode {
    if error.use_stderr() {
        error.exit();
    }
    match error.print() {
        Err(cause) if cause.kind() != std::io::ErrorKind::BrokenPipe => {
            log(LogFormat::Text);
            tracing::error!("cannot write the output. Cause: {cause}");
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

/// Runs `work` on a single-threaded runtime.
///
/// Extra threads are started only to run steps, to answer the coordinator's questions, and for
/// blocking calls. These threads end when they have no more work. A permanent thread pool would
/// waste memory, because the agent is nearly always idle.
fn with_runtime(work: impl Future<Output = Result<()>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the agent's event loop")?;
    let result = runtime.block_on(work);
    // The agent may still be running a step. The shutdown interrupts the step, just like a crash.
    // After a restart, the agent resumes the step from the journal.
    runtime.shutdown_background();
    result
}

/// The configuration and files that both `run` and `enroll` need.
struct Start {
    config: Config,
    disk: Arc<dyn Disk>,
    store: IdentityStore,
    token_file: Utf8PathBuf,
}

impl Start {
    /// Makes sure that no other agent works on this node until the lock is dropped. Two agents with
    /// the same certificate would disconnect each other again and again.
    async fn acquire_instance_lock(&self) -> Result<InstanceLock> {
        let folder = self.config.layout().state_dir;
        if !folder.exists() {
            self.disk.create_folder(&folder).with_context(|| format!("cannot create {folder}"))?;
        }
        if let Some(lock) = lock_instance_within(&folder, PREVIOUS_EXIT_TIMEOUT).await? {
            return Ok(lock);
        }
        let (process, shown) = match lock_holder(&folder) {
            Some(process) => (format!(", as process {process}"), process.to_string()),
            None => (String::new(), "liftlock-agent".to_owned()),
        };
        bail!(
            "another agent already runs on this node{process}. Hint: To see that agent, run `systemctl \
             status {shown}`. Stop it before you start a new one"
        );
    }

    fn new(args: NodeArgs) -> Result<Self> {
        let disk: Arc<dyn Disk> = Arc::new(LocalDisk);
        let config = Config::load(disk.as_ref(), args.config.as_deref(), args.settings)?;
        let token_file = args.token_file.unwrap_or_else(|| config.token_file());
        let store = IdentityStore::new(Arc::clone(&disk), config.layout().state_dir.join("identity"));
        Ok(Self { config, disk, store, token_file })
    }

    /// This machine, whether or not it is enrolled.
    fn host(&self) -> Result<liftlock_agent_host::Host> {
        let node = match self.store.load()? {
            Some(enrolled) => enrolled.node,
            None => self.config.node_name(self.disk.as_ref())?,
        };
        Ok(liftlock_agent_linux::real_host::host(&self.config.host(node))?)
    }

    async fn enroll(&self, transport: &dyn Transport, clock: &dyn Clock) -> Result<Enrolled> {
        // If the node has enrolled before, its stored identity contains the coordinator's address.
        let stored = || Some(self.store.load().ok()??.coordinator);
        let coordinator = self.config.coordinator().cloned().or_else(stored).ok_or_else(|| {
            anyhow!(
                "the coordinator's address is missing. Hint: Set it with --coordinator https://HOST:7443, \
                 or with `coordinator = …` in /etc/liftlock/agent.toml"
            )
        })?;
        let node = self.config.node_name(self.disk.as_ref())?;
        let enrolled =
            enrolling::enroll(transport, &self.store, &coordinator, &node, &self.token_file, clock).await?;
        // Forget the stored CA of the machine's earlier cluster. After a new enrolment, the machine
        // may join a different cluster.
        let pinned = self.config.layout().state_dir.join(PINNED_CA);
        self.disk.remove(&pinned).with_context(|| format!("cannot remove {pinned}"))?;
        Ok(enrolled)
    }

    /// Returns the stored identity if this node has already enrolled with the same coordinator.
    /// Returns `None` if it has not, or if the certificate has expired.
    fn reusable_identity(&self, node: &NodeName, clock: &dyn Clock) -> Option<Enrolled> {
        let earlier = self.store.load().ok()??;
        let is_same = self.config.coordinator().is_none_or(|coordinator| *coordinator == earlier.coordinator);
        (is_same && earlier.node == *node && clock.unix_ms() < earlier.ends_at_ms).then_some(earlier)
    }

    /// Returns the agent's identity, and enrols the node first if no identity is stored. If the
    /// stored certificate has expired and there is a join token, the node enrols again.
    async fn identity(&self, transport: &dyn Transport, clock: &dyn Clock) -> Result<Enrolled> {
        let unreadable = || format!("cannot read {}", self.token_file);
        let token_is_there =
            || Ok::<_, anyhow::Error>(self.disk.read(&self.token_file).with_context(unreadable)?.is_some());
        let mut enrolled = match self.store.load()? {
            Some(enrolled) if clock.unix_ms() < enrolled.ends_at_ms || !token_is_there()? => enrolled,
            // Enrolment may fail, because the token in the file may be used up. The agent then
            // keeps its expired certificate and tries to renew it. A renewal needs no token.
            Some(expired) => self.enroll(transport, clock).await.unwrap_or_else(|error| {
                let error = format!("{error:#}");
                tracing::warn!(
                    error,
                    "cannot enrol with the join token; the agent now tries to renew its expired \
                     certificate without a token"
                );
                expired
            }),
            None => self.enroll(transport, clock).await?,
        };
        if let Some(node) = self.config.node()
            && *node != enrolled.node
        {
            bail!(
                "the node name in the agent's configuration is {node}, but the agent's certificate is for \
                 {}. Hint: Correct the name in the configuration. Hint: Or enrol this node as {node}. Run \
                 `liftlock token create --nodes {node}` on the coordinator's machine, then run the printed \
                 command on this node",
                enrolled.node
            );
        }
        if let Some(coordinator) = self.config.coordinator() {
            enrolled.coordinator.clone_from(coordinator);
        }
        Ok(enrolled)
    }
}

async fn run(relay: Option<Relay>, args: NodeArgs) -> Result<()> {
    let start = Start::new(args)?;
    let mut stop = stop_signal()?;
    let _alone = start.acquire_instance_lock().await?;
    notify(NotifyState::Ready);
    let clock = system::RealClock;
    let transport: Arc<dyn Transport> = if let Some(relay) = relay.clone() {
        Arc::new(relay)
    } else {
        tracing::warn!(
            "this process was started without --network-socket, so it connects to the coordinator \
             directly, as root"
        );
        Arc::new(TlsTransport)
    };
    let enrolled = tokio::select! {
        enrolled = start.identity(transport.as_ref(), &clock) => enrolled?,
        _ = stop.wait_for(|stop| *stop) => return Ok(()),
    };
    let config = start.config.host(enrolled.node.clone());
    if let Err(error) = RealCommands::new(&config.layout, config.path.clone()).forget_lost_units().await {
        tracing::warn!(%error, "cannot remove the logs of commands that have ended");
    }
    let host = liftlock_agent_linux::real_host::host(&config)?;
    let mut resources = start.config.resources();
    match invitation::own_key(start.disk.as_ref(), &config.layout.state_dir) {
        Ok(key) => resources.invitation_key = Some(key),
        Err(error) => {
            tracing::warn!(%error, "cannot store this machine's key for joining a cluster. Note: Without \
                                    the key, a signed plan cannot add this machine to a cluster");
        }
    }
    let place = AgentContext {
        host,
        resources,
        node: enrolled.node.clone(),
        disk: Arc::clone(&start.disk),
        steps: Arc::new(steps::runner),
        preparations: Arc::new(steps::preparation),
        tasks: Arc::new(Threads),
        transport,
        retention: start.config.retention(),
    };
    let (host, node) = (place.host.clone(), place.node.clone());
    let agent = Agent::open(place, start.store.clone(), enrolled).await?;
    if let Some(address) = start.config.metrics_listen() {
        let source = metrics::Source { host, node, store: start.store, contact: agent.connection_status() };
        tokio::spawn(metrics::serve(address, source, relay));
    }
    let result = agent.run(stop).await;
    notify(NotifyState::Stopping);
    Ok(result?)
}

/// Runs the agent's network process. If `listen` is `None`, it gets its socket from systemd as
/// standard input.
async fn network(listen: Option<Utf8PathBuf>) -> Result<()> {
    let listener = match &listen {
        Some(path) => process::listen(path).map_err(|error| {
            anyhow!(
                "cannot create the socket {path}. Cause: {error}. Hint: Set --listen to an unused path in \
                 an existing folder"
            )
        })?,
        None => io::stdin().as_fd().try_clone_to_owned()?.into(),
    };
    listener.local_addr().map_err(|error| {
        anyhow!(
            "standard input is not a Unix socket. Cause: {error}. Hint: Name a socket with --listen SOCKET"
        )
    })?;
    listener.set_nonblocking(true)?;
    process::serve(listener.try_into()?)
        .await
        .context("the service liftlock-agent-network cannot accept connections")
}

async fn enroll(args: NodeArgs) -> Result<()> {
    let enrolled = Start::new(args)?.enroll(&TlsTransport, &system::RealClock).await?;
    tracing::info!(node = %enrolled.node, coordinator = %enrolled.coordinator, "this node has enrolled");
    Ok(())
}

/// Whether the coordinator refused the join token because the token was already used.
fn was_used(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(IdentityError::Enrollment(EnrollmentError::Refused { status, .. })) => {
            status.code() == Code::AlreadyExists
        }
        _ => false,
    }
}

/// Enrols the node with a token from standard input, and starts the agent's service. The service
/// needs no configuration, because the coordinator's address is stored with the certificate. If the
/// node has already enrolled with this token, this function only starts the service.
async fn join(args: JoinArgs) -> Result<()> {
    let JoinArgs { expected, node: args } = args;
    let configured = Config::load(&LocalDisk, args.config.as_deref(), Settings::default())?;
    if let (Some(configured), Some(given)) = (configured.coordinator(), &args.settings.coordinator)
        && configured != given
    {
        bail!(
            "the agent's configuration names the coordinator {configured}, but this command names {given}. \
             Hint: Remove the line `coordinator = …` from the configuration, then run this command again"
        );
    }
    let from_input = args.token_file.is_none();
    let mut start = Start::new(args)?;
    let own = start.config.node_name(start.disk.as_ref())?;
    if let Some(expected) = expected.filter(|expected| *expected != own) {
        bail!(
            "the join token is for {expected}, but this machine has the name {own}. Hint: Run this command \
             on {expected}. Hint: Or, if this machine's Node is named {expected} in Kubernetes, add `--node \
             {expected}`"
        );
    }
    if from_input {
        let token = read_token()?;
        let folder = start.config.layout().state_dir;
        start.token_file = folder.join("join-token");
        let stored = start.disk.create_folder(&folder);
        let stored =
            stored.and_then(|()| start.disk.replace(&start.token_file, token.to_string().as_bytes()));
        stored.with_context(|| format!("cannot write {}", start.token_file))?;
    }
    let clock = system::RealClock;
    let enrolled = match start.enroll(&TlsTransport, &clock).await {
        Err(error) if was_used(&error) => start.reusable_identity(&own, &clock).ok_or(error),
        enrolled => enrolled,
    };
    if from_input {
        // Remove the temporary file with the join token. The file may still exist here, for example
        // if the coordinator has refused the token.
        start
            .disk
            .remove(&start.token_file)
            .with_context(|| format!("cannot remove {}", start.token_file))?;
    }
    let Enrolled { node, coordinator, .. } = enrolled?;
    let config = start.config.host(node.clone());
    let started = RealCommands::new(&config.layout, config.path).start_agent().await;
    started.map_err(|error| {
        anyhow::anyhow!(
            "{node} has enrolled, but its service liftlock-agent has not started. Cause: {error:#}"
        )
    })?;
    tracing::info!(
        %node, %coordinator,
        "this node has enrolled, and its agent has started; to see whether the agent has connected, run \
         `liftlock nodes`"
    );
    Ok(())
}

/// Reads a join token from the first line of the standard input.
fn read_token() -> Result<JoinToken> {
    let input = io::stdin().lock();
    if input.is_terminal() {
        write!(io::stderr(), "Paste the join token and press Enter: ")?;
    }
    let mut line = String::new();
    input.take(4096).read_line(&mut line).context("cannot read the join token from standard input")?;
    Ok(line.parse()?)
}

async fn running(names: &[String], args: NodeArgs) -> Result<()> {
    let mut running = Start::new(args)?.host()?.runtime.running().await?;
    running.retain(|container| container.namespace == "kube-system" && names.contains(&container.name));
    let printed = running.iter().try_for_each(|container| writeln!(io::stdout(), "{}", container.id));
    printed.context("cannot write to the standard output")
}

async fn pull(image: &str, args: NodeArgs) -> Result<()> {
    let runtime = Start::new(args)?.host()?.runtime;
    if !runtime.has_image(image).await? {
        runtime.pull(image).await?;
    }
    Ok(())
}

async fn facts(args: NodeArgs) -> Result<()> {
    let start = Start::new(args)?;
    let host = start.host()?;
    let facts = liftlock_agent::facts::as_json(
        &liftlock_agent::facts::gather(&host, &start.config.resources()).await,
    );
    writeln!(io::stdout(), "{facts:#}").context("cannot write to the standard output")
}

async fn keys(args: NodeArgs) -> Result<()> {
    let start = Start::new(args)?;
    let config = start.config.host(start.config.node_name(start.disk.as_ref())?);
    let key = invitation::own_key(start.disk.as_ref(), &config.layout.state_dir).map_err(|error| {
        let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
        let hint = if is_denied { ". Hint: Run this command as root" } else { "" };
        anyhow!(
            "cannot read or create this machine's key for joining a cluster. Cause: cannot use the folder \
             {}. Cause: {error}{hint}",
            config.layout.state_dir
        )
    })?;
    let cluster = cluster_ca::own(&liftlock_agent_linux::real_host::host(&config)?).await?;
    let cluster = if cluster.is_empty() {
        "none; this machine does not belong to a cluster".to_owned()
    } else {
        cluster.join(", ")
    };
    let signers = start.config.resources().signing.signers.clone().map_or_else(
        || "none; this node accepts unsigned plans".to_owned(),
        |signers| {
            format!(
                "{} per plan, from the keys {}",
                signers.required,
                Vec::from_iter(signers.keys).join(", ")
            )
        },
    );
    writeln!(
        io::stdout(),
        "Key for joining a cluster: {}\nCluster CA: {cluster}\nRequired signatures: {signers}",
        key.recipient()
    )
    .context("cannot write to the standard output")
}

async fn import(store: Option<Utf8PathBuf>, key_file: Option<Utf8PathBuf>, args: NodeArgs) -> Result<()> {
    let start = Start::new(args)?;
    let layout = start.config.layout();
    let from_flag = store.map(|store| layout.at(store.as_str()));
    let Some(store) = from_flag.or_else(|| Some(start.config.redeploy()?.store(&layout))) else {
        tracing::info!(
            "no saved files to restore: `store` is not set in the [redeploy] section of the \
            configuration"
        );
        return Ok(());
    };
    let node = start.config.node_name(start.disk.as_ref())?;
    let config = start.config.host(node.clone());
    let host = liftlock_agent_linux::real_host::host(&config)?;
    // This lock lets only one import run at a time. If an operator starts a second import, that
    // import waits for the first one and then has nothing to do.
    let _alone = system::lock_instance(&layout.root).await?;
    let key_file = key_file.or_else(|| start.config.redeploy()?.key_file.clone());
    match liftlock_agent_node::redeploy::import::import(&host, &node, &store, key_file.as_deref()).await? {
        Imported::Nothing(why) => {
            tracing::info!(why, "did not restore any saved files");
        }
        Imported::Back { plan, token, entries } => {
            tracing::info!(%plan, %token, entries, "restored the files that were saved before this node's operating system was replaced");
            // Restart journald, because the restore has changed the machine-id, and journald uses
            // this id in the paths of its files.
            if let Err(error) = RealCommands::new(&config.layout, config.path.clone()).restart_journal().await
            {
                tracing::warn!(%error, "cannot restart journald. Hint: Until the next reboot, use \
                                        `journalctl --merge` to see new log entries");
            }
        }
    }
    Ok(())
}

/// Returns a receiver whose value becomes true when the process gets SIGTERM or SIGINT.
fn stop_signal() -> Result<watch::Receiver<bool>> {
    let (stop, stopped) = watch::channel(false);
    // Handle SIGXFSZ, which would otherwise kill the agent when a write exceeds the file size
    // limit. The write then returns an error instead.
    let beyond_limit = signal(SignalKind::from_raw(nix::libc::SIGXFSZ))?;
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    tokio::spawn(async move {
        let _handled = beyond_limit;
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        tracing::info!(
            "the agent is stopping. If a step is running a command, that command continues. When the agent \
             starts again, it waits for that command"
        );
        let _ = stop.send(true);
    });
    Ok(stopped)
}

/// Reports the agent's state to systemd, if systemd started the agent.
fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::debug!(%error, "cannot report the agent's state to systemd");
    }
}

fn log(format: LogFormat) {
    // The crate `kube` logs every failed request as an error. These log lines are turned off,
    // because the caller decides whether a failure matters.
    let asked = std::env::var("LIFTLOCK_LOG").ok().and_then(|wanted| wanted.parse().ok());
    let filter: Targets = asked.unwrap_or_else(|| {
        Targets::new().with_default(LevelFilter::INFO).with_target("kube_client", LevelFilter::OFF)
    });
    let log = tracing_subscriber::fmt::layer().with_writer(io::stderr);
    let log = match format {
        LogFormat::Text => log.compact().with_target(false).with_ansi(io::stderr().is_terminal()).boxed(),
        LogFormat::Json => log.json().flatten_event(true).boxed(),
    };
    tracing_subscriber::registry().with(log.with_filter(filter)).init();
}

#[expect(clippy::disallowed_methods, reason = "manual pages contain no secrets and can be generated again")]
fn manual(dir: &Utf8Path) -> Result<()> {
    std::fs::create_dir_all(dir).with_context(|| format!("cannot create {dir}"))?;
    let mut command = command().disable_help_subcommand(true);
    command.build();
    let verbs: Vec<_> = command.get_subcommands().cloned().collect();
    for page in std::iter::once(command).chain(verbs) {
        let man = Man::new(page).section("8");
        let path = dir.join(man.get_filename());
        let mut text = Vec::new();
        man.render(&mut text)?;
        std::fs::write(&path, text).with_context(|| format!("cannot write {path}"))?;
    }
    Ok(())
}
