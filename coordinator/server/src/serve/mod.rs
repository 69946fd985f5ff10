//! `liftlock serve`: runs the coordinator.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use liftlock_identity::authority::{Authority, IdentityError};
use liftlock_identity::clock::SystemClock;
use liftlock_identity::files::{self, FileError};
use liftlock_identity::rotation;
use liftlock_keeper::{CoordinatorHost, Installation, Keeper, RECHECK_INTERVAL};
use liftlock_proto::machine::{MACHINE_ID, hash_machine_id};
use liftlock_proto::v1;
use liftlock_proto::v1::operator_service_server::OperatorServiceServer;
use liftlock_store::StoreError;
use liftlock_store::choice::ChoiceError;
use liftlock_store::etcd::EtcdError;
use sd_notify::NotifyState;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::{JoinError, JoinSet};
use tonic::service::InterceptorLayer;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::server::Router;
use tonic::transport::{Certificate, Identity as TlsIdentity, Server, ServerTlsConfig};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tower::layer::util::{Identity, Stack};

use crate::blocking::blocking;
use crate::notify::{Notifier, Shelf};
use crate::page::Site;
use crate::plans::Follower;
use crate::plans::resource::ResourceFollower;
use crate::rpc::access::AnyRole;
use crate::rpc::agents::AgentsServer;
use crate::rpc::operators::{self, Operators};

mod alerts;
mod catalogue;
mod connections;
mod database;
mod hook_runner;
mod hook_socket;
mod installed;
mod leftovers;
mod metrics;
mod page;
mod settings;
mod standby;
mod terms;

use connections::{CallLimiter, Connections};
use database::Database;
pub use hook_runner::run_hook;
pub use installed::Installed;
pub use liftlock_identity::names::{Names, parse_name};
use page::{CertificateFiles, Page};
pub use settings::host_name;
pub use settings::{DEFAULT_CONFIG, ServeOptions, StateArgs, etcd_credentials, state_dir_of, store_of};
use settings::{PlansSource, Settings};
pub use standby::is_standby;

/// The interval between keepalive pings on an idle connection, and also the timeout for each ping.
/// So the coordinator notices within 20 s (interval plus timeout) that a node has lost power.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// The time limit for a client's TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);

/// How long running gRPC calls may continue after SIGTERM.
const GRACE: Duration = Duration::from_secs(5);

/// The reason why the coordinator cannot run.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The configuration file is invalid.
    #[error("cannot use the coordinator's configuration {}. Cause: {why}", path.display())]
    Config {
        /// The path of the configuration file.
        path: PathBuf,
        /// A description of the error in the configuration file, with its line number.
        why: String,
    },
    /// The catalogue's address or checksum is invalid.
    #[error("the setting catalogue = \"{named}\" is invalid. Cause: {why}")]
    Catalogue {
        /// The configured address of the catalogue.
        named: String,
        /// A text that says what is wrong with the catalogue's address or checksum, and which
        /// values are allowed.
        why: String,
    },
    /// The setting `catalogue-sha256` is set, but `catalogue` is not.
    #[error(
        "the setting `catalogue-sha256` needs the setting `catalogue`, which is missing. Hint: Set \
         `catalogue` to the https URL of your version catalogue, or remove `catalogue-sha256`"
    )]
    NoCatalogue,
    /// Both a folder and a cluster are set as the source of `UpgradePlan`s.
    #[error(
        "the coordinator can read UpgradePlans from a folder or from a cluster, but both are configured. \
         Hint: Remove the setting `plans` ({}) or `plans-kubeconfig` ({})",
        folder.display(),
        kubeconfig.display()
    )]
    Plans {
        /// The folder that the setting `plans` specifies.
        folder: PathBuf,
        /// The kubeconfig in the setting `plans-kubeconfig`.
        kubeconfig: PathBuf,
    },
    /// One of the coordinator's files cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The CA or a certificate cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The state folder belongs to the other kind of store.
    #[error(transparent)]
    Choice(#[from] ChoiceError),
    /// The store cannot be opened.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The coordinator cannot listen on its address, for example because another process uses it.
    #[error("cannot listen on {address}. Cause: {source}. Hint: {}", listen_hint(source))]
    Listen {
        /// The address on which the coordinator cannot listen.
        address: SocketAddr,
        /// The error from the system.
        source: io::Error,
    },
    /// The coordinator cannot install its handlers for signals such as SIGTERM.
    #[error("the coordinator cannot receive signals such as SIGTERM. Cause: {0}")]
    Signals(io::Error),
    /// TLS or the server has failed.
    #[error("the gRPC server failed. Cause: {0}")]
    Server(#[from] tonic::transport::Error),
    /// gRPC reflection cannot be set up, because the descriptors of the services are invalid.
    #[error(
        "cannot set up gRPC reflection because of an internal error. Cause: {0}. Hint: Please report this \
         error"
    )]
    Reflection(#[from] tonic_reflection::server::Error),
    /// A background task of the coordinator has panicked. The coordinator stops, because a rollout
    /// might make no progress without this task.
    #[error(
        "the coordinator is shutting down because of an internal error. Cause: {0}. Note: systemd will \
         restart the coordinator, and the rollout will continue. Hint: Please report this message and the \
         log lines before it"
    )]
    Broken(JoinError),
}

impl From<EtcdError> for ServeError {
    fn from(error: EtcdError) -> Self {
        Self::Store(error.into())
    }
}

fn listen_hint(source: &io::Error) -> &'static str {
    match source.kind() {
        io::ErrorKind::AddrInUse => "Stop the other process that uses this port, or change --listen",
        io::ErrorKind::AddrNotAvailable => "Set --listen to an address of this machine",
        io::ErrorKind::PermissionDenied => "Use port 1024 or higher in --listen. Lower ports need privileges",
        _ => "Set --listen to another address",
    }
}

/// Reads the default configuration file as the coordinator does at startup. Fails if this
/// file would prevent the coordinator from starting.
pub fn check_configuration() -> Result<(), ServeError> {
    Settings::of(ServeOptions::default()).map(drop)
}

/// Runs the coordinator until SIGTERM or SIGINT.
pub async fn run(options: ServeOptions) -> Result<(), ServeError> {
    let signal = |kind| signal(kind).map_err(ServeError::Signals);
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        tracing::info!("the coordinator is stopping");
        let _ = sd_notify::notify(&[NotifyState::Stopping]);
    };
    Box::pin(terms::run(Settings::of(options)?, stop)).await
}

/// Opens a port, and returns it with its address.
async fn listen(address: SocketAddr) -> Result<(TcpListener, SocketAddr), ServeError> {
    let failed = |source| ServeError::Listen { address, source };
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    // After a restart all agents connect at once. The default queue has room for 128.
    socket2::SockRef::from(&listener).listen(i32::MAX).map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    Ok((listener, bound))
}

/// A coordinator at the start of a [term](terms). It does not answer requests yet. Its port and
/// store are open, and its certificates are loaded.
struct Coordinator {
    settings: Settings,
    listener: TcpListener,
    bound: SocketAddr,
    keeper: Arc<Keeper>,
    notifier: Arc<Notifier>,
    tls: ServerTlsConfig,
    page: Option<Page>,
}

impl Coordinator {
    /// Opens the port, loads the store, and reads the certificates. Creates the certificates if they
    /// do not exist yet.
    async fn with(settings: Settings, database: Database) -> Result<Self, ServeError> {
        liftlock_proto::crypto::install();
        let (listener, bound) = listen(settings.listen).await?;
        let shelf =
            database.shared().map_or_else(|| Shelf::Folder(settings.state_dir.join("notify")), Shelf::Etcd);
        let (opening, to, name) = (settings.clone(), settings.notify.clone(), settings.name());
        let (keeper, tls) = blocking(move || open_state(&opening, database, bound)).await?;
        let notifier = Arc::new(blocking(move || Notifier::open(to, name, &shelf)).await);
        let page = match settings.page.clone() {
            Some(page) => Some(Page::open(page, CertificateFiles::of(&settings.state_dir)).await),
            None => None,
        };
        Ok(Self { settings, listener, bound, keeper: Arc::new(keeper), notifier, tls, page })
    }

    /// The URL for clients on the coordinator's own machine, such as `https://127.0.0.1:7443`.
    fn url(&self) -> String {
        self.settings.url_from_here(self.bound)
    }

    /// Answers agents and operators until `stop` completes.
    async fn serve(self, stop: impl Future<Output = ()>) -> Result<(), ServeError> {
        let connections = Connections::default();
        let site = self.page.as_ref().map(|page| page.site(&self.keeper));
        let (health, router) =
            services(&self.keeper, &self.notifier, self.tls.clone(), &connections, site.clone())?;
        let (stopping, stopped) = tokio::sync::oneshot::channel::<()>();
        let url = self.url();
        let server =
            router.serve_with_incoming_shutdown(connections.clone().incoming(self.listener), async {
                let _ = stopped.await;
            });
        files::write(&self.settings.state_dir.join("operator/coordinator"), &format!("{url}\n"))?;
        tracing::info!(address = %self.bound, state_dir = %self.settings.state_dir.display(), "the coordinator is ready");
        let _ = sd_notify::notify(&[NotifyState::Ready, NotifyState::Status("the coordinator is ready")]);
        let mut background = JoinSet::new();
        background.spawn(report_failure(Arc::clone(&self.keeper), health));
        background.spawn(connections.close_revoked(Arc::clone(&self.keeper)));
        background.spawn(recheck_periodically(Arc::clone(&self.keeper)));
        background.spawn(survey_periodically(Arc::clone(&self.keeper)));
        background.spawn(follow(Arc::clone(&self.keeper), self.settings.plans));
        background.spawn(catalogue::fetch_with_retries(self.settings.catalogue));
        background.spawn(alerts::ask(Arc::clone(&self.keeper), self.settings.alerts));
        background.spawn(hook_runner::call(Arc::clone(&self.keeper), self.settings.hooks));
        let notifications = Arc::clone(&self.notifier).run(Arc::clone(&self.keeper), site.clone());
        background.spawn(optional("the notification sender", notifications));
        if let (Some(page), Some(site)) = (self.page, site) {
            background.spawn(optional("the web page", page.serve(site)));
        }

        tokio::pin!(server);
        tokio::select! {
            ended = &mut server => return Ok(ended?),
            error = broken(&mut background) => return Err(ServeError::Broken(error)),
            () = stop => {}
        }
        background.abort_all();
        let _ = stopping.send(());
        blocking(move || self.keeper.stop()).await;
        // The next term needs the port of the web page.
        background.shutdown().await;
        // Wait for the open connections to end, but no longer than the grace period.
        tokio::time::timeout(GRACE, server).await.unwrap_or(Ok(()))?;
        Ok(())
    }
}

/// Runs a background task on which no upgrade depends. If the task panics, the coordinator
/// continues without it. `what` names the task in the log.
async fn optional(what: &'static str, task: impl Future<Output = ()>) {
    if AssertUnwindSafe(task).catch_unwind().await.is_err() {
        tracing::error!(
            "{what} stopped because of an internal error, but upgrades continue. To start {what} again, \
             run `systemctl restart liftlock`. Please report this error, and include the preceding log \
             lines"
        );
    }
}

/// Watches the `UpgradePlan`s in a folder or in the cluster, and starts their upgrades. Does
/// nothing if no source of `UpgradePlan`s is configured.
async fn follow(keeper: Arc<Keeper>, source: Option<PlansSource>) {
    match source {
        None => {}
        Some(PlansSource::Folder(folder)) => Follower::new(keeper, folder).follow().await,
        Some(PlansSource::Cluster(kubeconfig)) => {
            ResourceFollower::new(keeper, Box::new(SystemClock), kubeconfig).follow().await;
        }
    }
}

/// Opens the CA and the keeper.
fn open_state(
    settings: &Settings,
    store: Database,
    bound: SocketAddr,
) -> Result<(Keeper, ServerTlsConfig), ServeError> {
    let clock = SystemClock;
    let state_dir = &settings.state_dir;
    let (ca, etcd) = (state_dir.join("ca"), store.shared());
    let replaces_ca = rotation::is_finished(&ca)?;
    let authority = Authority::open(&ca, &clock)?;
    if replaces_ca && let Some(etcd) = &etcd {
        etcd.share_ca(&ca, &clock)?;
    }
    let own = authority.server(&state_dir.join("server"), &settings.names(bound), &clock)?;
    authority.local_operator(&state_dir.join("operator"), &clock)?;
    // Clients with a join token know only the hash of the CA, so the server sends the CA's
    // certificate too.
    let chain = format!("{}{}", own.certificate_pem, authority.certificate_pem());
    let tls = ServerTlsConfig::new()
        .identity(TlsIdentity::from_pem(chain, own.key_pem))
        .client_ca_root(Certificate::from_pem(authority.trusted_pem()))
        .client_auth_optional(true)
        .timeout(HANDSHAKE);
    let keeper = Keeper::open(Box::new(store), authority, Box::new(clock))?;
    if replaces_ca {
        keeper.record_new_ca();
    }
    keeper.revoke_tokens_of_old_ca();
    let keeper = keeper.with_lease_ttl(settings.lease_ttl).with_catalogue(settings.catalogue.clone());
    let machine = settings.on_node.clone().map(CoordinatorHost::Node).or_else(this_machine);
    let keeper = keeper.with_host(machine).with_gate_recheck().with_taints(settings.taint_not_raised);
    let installation = Installation { state_dir: state_dir.clone(), config: settings.config.clone(), etcd };
    let keeper =
        keeper.with_hooks(settings.hooks.targets.names()).with_hook_urls(settings.hooks.urls.clone());
    let keeper = keeper.with_installation(installation);
    let keeper = keeper.with_url(settings.url(bound));
    Ok((if settings.alerts.is_some() { keeper.asking_for_alerts() } else { keeper }, tls))
}

/// Identifies this machine by its machine-id. Returns `None` if there is no machine-id, as in many
/// containers. Without a machine-id, the coordinator cannot detect which node it runs on.
fn this_machine() -> Option<CoordinatorHost> {
    let id = files::read(Path::new(MACHINE_ID)).ok().flatten()?;
    hash_machine_id(&id).map(CoordinatorHost::Marked)
}

/// All gRPC services, wrapped in a layer. The layer limits how many calls a client can make without
/// a valid certificate.
type Services = Router<Stack<InterceptorLayer<CallLimiter>, Identity>>;

fn services(
    keeper: &Arc<Keeper>,
    notifier: &Arc<Notifier>,
    tls: ServerTlsConfig,
    connections: &Connections,
    page: Option<Arc<Site>>,
) -> Result<(HealthReporter, Services), ServeError> {
    let (reporter, health) = tonic_health::server::health_reporter();
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(v1::FILE_DESCRIPTOR_SET)
        .build_v1()?;
    let greeter = CallLimiter { connections: connections.clone(), keeper: Arc::clone(keeper) };
    let operators = Operators::new(Arc::clone(keeper)).notifying(Arc::clone(notifier)).with_page(page);
    let operators = OperatorServiceServer::new(operators);
    let any_role = AnyRole(Arc::clone(keeper));
    let router = Server::builder()
        .tls_config(tls)?
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE))
        .layer(InterceptorLayer::new(greeter))
        .add_service(AgentsServer::new(Arc::clone(keeper)))
        // Refuse a client without a certificate before reading its message, which may be large.
        .add_service(InterceptedService::new(
            operators.max_decoding_message_size(operators::MAX_MESSAGE),
            any_role.clone(),
        ))
        .add_service(InterceptedService::new(health, any_role.clone()))
        .add_service(InterceptedService::new(reflection, any_role));
    Ok((reporter, router))
}

/// Waits for a failure that keeps the coordinator from storing changes. Then reports the failure to
/// systemd and to gRPC health checks.
async fn report_failure(keeper: Arc<Keeper>, health: HealthReporter) {
    let mut changes = keeper.changes();
    loop {
        if let Some(why) = keeper.failure() {
            health.set_service_status("", ServingStatus::NotServing).await;
            let _ = sd_notify::notify(&[NotifyState::Status(&why)]);
            return;
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Regularly calls [`Keeper::recheck_rollout`], which checks for changes that no agent reports.
async fn recheck_periodically(keeper: Arc<Keeper>) {
    loop {
        tokio::time::sleep(RECHECK_INTERVAL).await;
        let keeper = Arc::clone(&keeper);
        blocking(move || keeper.recheck_rollout()).await;
    }
}

/// Asks the agents for facts while no rollout does, so that pending reboots and the like show.
async fn survey_periodically(keeper: Arc<Keeper>) {
    loop {
        tokio::time::sleep(Duration::from_hours(1)).await;
        let keeper = Arc::clone(&keeper);
        blocking(move || keeper.unfinished().is_none().then(|| keeper.request_facts())).await;
    }
}

/// Waits until one of these tasks panics. A task that ends normally is ignored.
async fn broken(tasks: &mut JoinSet<()>) -> JoinError {
    while let Some(ended) = tasks.join_next().await {
        if let Err(error) = ended {
            return error;
        }
    }
    pending().await
}

#[cfg(test)]
mod tests;
