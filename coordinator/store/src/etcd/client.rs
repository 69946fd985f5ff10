//! Sends requests to whichever member of etcd answers.

use std::error::Error as _;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

use liftlock_identity::files;
use liftlock_proto::causes::causes;
use liftlock_proto::etcd_store::kv_client::KvClient;
use liftlock_proto::etcd_store::lease_client::LeaseClient;
use liftlock_proto::etcd_store::{
    LeaseGrantRequest, LeaseKeepAliveResponse, LeaseRequest, TxnRequest, TxnResponse,
};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tonic::metadata::MetadataValue;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Status};

use super::operations::{Keys, found, transaction};
use super::secret::Secret;
use super::{EtcdError, EtcdUrl};

/// How long a member has for a small request. The leader must be able to try several members before
/// its lease ends.
pub(super) const QUICK: Duration = Duration::from_millis(1500);

/// How long a member has for a request that may be large.
pub(super) const PATIENT: Duration = Duration::from_secs(5);

/// The pause after a member has failed, so that callers do not spin while all members are down.
const PAUSE: Duration = Duration::from_millis(100);

/// A client of the coordinators' etcd.
pub struct Etcd {
    prefix: String,
    members: Vec<Endpoint>,
    /// The position of the member that has answered last, and the connection to it.
    preferred: Mutex<(usize, Option<Channel>)>,
    pub(super) secret: Secret,
    pub(super) secret_file: PathBuf,
    /// The client has a thread of its own, so that a busy coordinator does not lose its lease.
    runtime: Handle,
    /// Dropping this ends the thread.
    _running: oneshot::Sender<()>,
}

impl Etcd {
    /// Reads `ca.pem`, `cert.pem`, `key.pem` and `secret` in `folder`. Does not connect yet.
    pub fn new(url: &EtcdUrl, folder: &Path) -> Result<Arc<Self>, EtcdError> {
        let unusable = |why| EtcdError::Credentials { folder: folder.to_owned(), why };
        let read = |name: &str| {
            files::read(&folder.join(name))?.ok_or_else(|| unusable(format!("the file `{name}` is missing")))
        };
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(read("ca.pem")?))
            .identity(Identity::from_pem(read("cert.pem")?, read("key.pem")?));
        let secret =
            Secret::new(&read("secret")?).ok_or_else(|| unusable("the secret is too short".to_owned()))?;
        let members = url.members.iter().map(|(host, port)| {
            let tls = tls.clone().domain_name(host.trim_matches(['[', ']'])).timeout(PATIENT);
            Endpoint::from_shared(format!("https://{host}:{port}"))?.connect_timeout(PATIENT).tls_config(tls)
        });
        let members = members.collect::<Result<_, _>>().map_err(|error| unusable(causes(&error)))?;
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (handle, (running, dropped)) = (runtime.handle().clone(), oneshot::channel());
        std::thread::Builder::new().name("etcd".to_owned()).spawn(move || runtime.block_on(dropped))?;
        Ok(Arc::new(Self {
            prefix: format!("/{}/", url.prefix),
            members,
            preferred: Mutex::default(),
            secret,
            secret_file: folder.join("secret"),
            runtime: handle,
            _running: running,
        }))
    }

    /// The full name of one of this installation's keys.
    pub(super) fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Reads one key by its full name.
    pub(super) fn get(&self, key: &str) -> Result<Option<Vec<u8>>, EtcdError> {
        let response = self.txn(QUICK, &transaction(vec![Keys::one(key).get()]))?;
        Ok(found(response).kvs.pop().map(|entry| entry.value))
    }

    /// Whether a Kubernetes cluster is seen to keep its objects in this etcd.
    pub(super) fn serves_kubernetes(&self) -> bool {
        // An API server writes the second key whatever its prefix is, but only after some minutes.
        let keys = ["/registry/namespaces/kube-system", "compact_rev_key"];
        keys.into_iter().any(|key| matches!(self.get(key), Ok(Some(_))))
    }

    /// Runs a transaction. It may run more than once, and even after this call has returned.
    pub(super) fn txn(&self, limit: Duration, txn: &TxnRequest) -> Result<TxnResponse, EtcdError> {
        self.call(limit, |channel| {
            let mut client = KvClient::new(channel).max_decoding_message_size(usize::MAX);
            let txn = request(txn.clone());
            async move { Ok(client.txn(txn).await?.into_inner()) }
        })
    }

    /// Creates a lease of etcd, and returns its id.
    pub(super) fn grant(&self, ttl: Duration) -> Result<i64, EtcdError> {
        let wanted = LeaseGrantRequest { ttl: ttl.as_secs().cast_signed() };
        self.call(QUICK, |channel| async move {
            Ok(LeaseClient::new(channel).lease_grant(request(wanted)).await?.into_inner().id)
        })
    }

    pub(super) fn keep_alive(&self, id: i64) -> Result<LeaseKeepAliveResponse, EtcdError> {
        self.call(QUICK, |channel| async move {
            let once = request(tokio_stream::once(LeaseRequest { id }));
            let mut answers = LeaseClient::new(channel).lease_keep_alive(once).await?.into_inner();
            let answer = answers.message().await?;
            // Read to the end, because servers take many cancelled streams for an attack.
            answers.trailers().await?;
            answer.ok_or_else(|| Status::unavailable("the member ended the call without an answer"))
        })
    }

    pub(super) fn revoke(&self, id: i64) -> Result<(), EtcdError> {
        self.call(QUICK, |channel| async move {
            LeaseClient::new(channel).lease_revoke(request(LeaseRequest { id })).await.map(drop)
        })
    }

    /// Tries each member once, and gives each the time `limit`.
    fn call<T, F>(&self, limit: Duration, attempt: impl Fn(Channel) -> F) -> Result<T, EtcdError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Status>> + Send + 'static,
    {
        let (first, mut connected) = self.preferred().clone();
        let mut failures = Vec::new();
        for (position, member) in self.members.iter().enumerate().cycle().skip(first).take(self.members.len())
        {
            let is_new = connected.is_none();
            let channel = connected.take().unwrap_or_else(|| {
                let _inside = self.runtime.enter();
                member.connect_lazy()
            });
            let answer = attempt(channel.clone());
            let why = match self.wait(async move { timeout(limit, answer).await })? {
                Ok(Ok(answer)) => {
                    if is_new {
                        *self.preferred() = (position, Some(channel));
                    }
                    return Ok(answer);
                }
                Ok(Err(status)) if is_refusal(&status) => {
                    return Err(EtcdError::Refused(status.message().to_owned()));
                }
                Ok(Err(status)) => status.source().map_or_else(|| status.message().to_owned(), causes),
                Err(_) => format!("no answer within {limit:?}"),
            };
            failures.push(format!("{}: {why}", member.uri()));
            self.wait(async { sleep(PAUSE).await })?;
        }
        // The connection may be dead without the system knowing it.
        *self.preferred() = (first + 1, None);
        Err(EtcdError::Unreachable(failures.join("; ")))
    }

    /// Runs `work` on the client's thread. Unlike `block_on`, this may be called from any thread.
    fn wait<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> io::Result<T> {
        let (done, result) = mpsc::channel();
        self.runtime.spawn(async move { done.send(work.await).is_ok() });
        result.recv().map_err(io::Error::other)
    }

    fn preferred(&self) -> MutexGuard<'_, (usize, Option<Channel>)> {
        self.preferred.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A request that a member fails at once if it is cut off from the others.
fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    request
}

/// Whether every other member would give the same answer.
fn is_refusal(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::InvalidArgument | Code::NotFound | Code::PermissionDenied | Code::ResourceExhausted
    )
}
