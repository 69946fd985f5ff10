//! The client for etcd's own API. kubeadm's stacked etcd has one member on each control plane, with
//! mutual TLS. An external etcd is only read, with the certificate of the node's API server.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use camino::Utf8Path;
use futures::future::join_all;
use hyper_util::rt::TokioIo;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{
    ChunkSink, Etcd, EtcdHead, EtcdMember, EtcdStatus, EtcdValue, Files, HostError, HostResult, Layout,
};
use liftlock_agent_node::control_plane_folders;
use liftlock_agent_node::etcd::external::ExternalEtcd;
use liftlock_agent_node::etcd::manifest::{self, client_url, stacked};
use liftlock_agent_node::static_pod::StaticPod;
use liftlock_proto::argv::NO_DETOUR;
use liftlock_proto::causes::causes;
use liftlock_proto::etcd::alarm_request::AlarmAction;
use liftlock_proto::etcd::cluster_client::ClusterClient;
use liftlock_proto::etcd::downgrade_request::DowngradeAction;
use liftlock_proto::etcd::kv_client::KvClient;
use liftlock_proto::etcd::maintenance_client::MaintenanceClient;
use liftlock_proto::etcd::{
    AlarmRequest, AlarmType, DowngradeRequest, Member, MemberListRequest, MemberListResponse,
    MemberRemoveRequest, MoveLeaderRequest, PutRequest, RangeRequest, SnapshotRequest, StatusRequest,
    StatusResponse,
};
use liftlock_proto::etcd_release::EtcdRelease;
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tonic::Code;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity, Uri};

/// The time limit for a status request to an etcd member. A member that exceeds this limit does not
/// count as healthy.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// The usual time limit for a request to etcd.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const COUNT_TIMEOUT: Duration = Duration::from_mins(1);
/// The time limit for receiving the next chunk of a snapshot.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// The etcd client. It talks to the member on this node and to the other members.
pub struct RealEtcd {
    layout: Layout,
    files: Arc<dyn Files>,
    endpoint: Option<String>,
}

/// A connection to one member of etcd.
struct Connection {
    endpoint: String,
    channel: Channel,
    tls: ClientTlsConfig,
    /// The URLs in the API server's manifest, if etcd is external.
    external: Option<Vec<String>>,
    /// The prefix for error messages about this connection, such as `cannot take a snapshot of
    /// etcd`.
    what: &'static str,
}

impl RealEtcd {
    /// Creates the client. If `endpoint` is given, the client connects to it and ignores the URL in
    /// etcd's manifest.
    pub fn new(layout: Layout, files: Arc<dyn Files>, endpoint: Option<String>) -> Self {
        Self { layout, files, endpoint }
    }

    async fn endpoint(&self) -> HostResult<String> {
        if let Some(endpoint) = &self.endpoint {
            return Ok(endpoint.clone());
        }
        let etcd = StaticPod::read(self.files.as_ref(), &self.layout, "etcd").await?;
        // The manifest is missing if kubeadm was interrupted while it replaced the manifest. etcd
        // may still be running then, so fall back to the default URL.
        Ok(etcd.as_ref().map_or_else(|| manifest::DEFAULT_CLIENT_URL.to_owned(), client_url))
    }

    /// The TLS settings for a connection. The certificates are read again each time, because
    /// kubeadm renews them.
    async fn tls(&self) -> HostResult<ClientTlsConfig> {
        let certificates = control_plane_folders::certificates(self.files.as_ref(), &self.layout).await?;
        let folder = self.layout.at(certificates.join("etcd").as_str());
        let read = async |name: &str, cure: &str| {
            let path = folder.join(name);
            self.files.read(&path).await?.ok_or_else(|| HostError::Malformed {
                what: "the agent cannot connect to etcd".to_owned(),
                why: format!("the file {path} is missing. Hint: {cure}"),
            })
        };
        // If the CA is missing, the error tells the operator to copy the file. kubeadm cannot
        // recreate it: kubeadm would generate a different CA, and all etcd members must use the
        // same one.
        let ca = "Copy it from another control plane, or from a backup in /etc/kubernetes/tmp";
        let ca = read("ca.crt", ca).await?;
        // The suggested fix first removes the certificate and its key, because kubeadm creates a
        // new certificate only if both files are missing.
        let client = format!(
            "To create a new client certificate, run `rm -f {folder}/healthcheck-client.*` and then `kubeadm \
             init phase certs etcd-healthcheck-client --cert-dir={certificates}`"
        );
        let certificate = read("healthcheck-client.crt", client.as_str()).await?;
        let key = read("healthcheck-client.key", client.as_str()).await?;
        Ok(ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(ca))
            .identity(Identity::from_pem(certificate, key)))
    }

    /// Connects to the member on this node. Refuses one that the API server does not use, because its
    /// health and its snapshot would say nothing about the cluster.
    async fn local(&self, what: &'static str) -> HostResult<Connection> {
        // The manifest may be missing because kubeadm was interrupted while it replaced it.
        if let Some(pod) = StaticPod::read(self.files.as_ref(), &self.layout, "kube-apiserver").await?
            && let servers = pod.required("etcd-servers")?
            && !stacked(servers, pod.flag("advertise-address"))
        {
            let why = format!("the API server uses an external etcd ({servers})");
            return Err(HostError::Malformed { what: what.to_owned(), why });
        }
        let (endpoint, tls) = (self.endpoint().await?, self.tls().await?);
        match connect(&endpoint, tls.clone()).await {
            Ok(channel) => Ok(Connection { endpoint, channel, tls, external: None, what }),
            Err(why) => Err(error(what, endpoint, why)),
        }
    }

    /// Connects to the member on this node, or to the first member of an external etcd that has a leader.
    async fn any(&self, what: &'static str) -> HostResult<Connection> {
        let Some(external) = ExternalEtcd::find(self.files.as_ref(), &self.layout).await? else {
            return self.local(what).await;
        };
        let tls = self.tls_of(&external).await?;
        let mut failure = error(what, String::new(), "the API server's manifest names no member".to_owned());
        for endpoint in self.endpoint.clone().map_or_else(|| external.urls.clone(), |endpoint| vec![endpoint])
        {
            let channel = connect(&endpoint, tls.clone()).await;
            let why = match (status(channel.clone()).await, channel) {
                (Ok(status), Ok(channel)) if status.leader != 0 => {
                    return Ok(Connection { endpoint, channel, tls, external: Some(external.urls), what });
                }
                (Ok(_), _) => "the member reports no leader".to_owned(),
                (Err(why), _) => why,
            };
            failure = error(what, endpoint, why);
        }
        Err(failure)
    }

    async fn tls_of(&self, external: &ExternalEtcd) -> HostResult<ClientTlsConfig> {
        let read = async |path: &Utf8Path| {
            self.files.read(&self.layout.at(path.as_str())).await?.ok_or_else(|| HostError::Malformed {
                what: "the agent cannot connect to the external etcd".to_owned(),
                why: format!("the API server's manifest names the file {path}, which is missing"),
            })
        };
        let mut tls = ClientTlsConfig::new();
        if let Some(ca) = &external.ca {
            tls = tls.ca_certificate(Certificate::from_pem(read(ca).await?));
        }
        if let Some((certificate, key)) = &external.identity {
            tls = tls.identity(Identity::from_pem(read(certificate).await?, read(key).await?));
        }
        Ok(tls)
    }
}

impl Connection {
    async fn list(&self) -> HostResult<MemberListResponse> {
        // Since etcd 3.5, this request is linearizable, so a member without quorum cannot answer
        // it. In earlier releases, a member answers with the list that it knows locally.
        let request = MemberListRequest { linearizable: true };
        let mut client = ClusterClient::new(self.channel.clone());
        let listed = call_with_timeout(REQUEST_TIMEOUT, client.member_list(request)).await;
        listed.map_err(|why| error("cannot list etcd's members", self.endpoint.clone(), why))
    }

    /// Asks another member. The URL that an external member advertises may be unreachable from here, or
    /// lead to another member, as `localhost` does. So the API server's URLs are tried too.
    async fn status_of(&self, member: &Member) -> Result<StatusResponse, String> {
        let Some(own) = member.client_urls.first() else {
            return Err("the member has not started yet (it has no client URL)".to_owned());
        };
        let ask = async |url: &String| status(connect(url, self.tls.clone()).await).await;
        let answer = ask(own).await;
        let Some(urls) = &self.external else { return answer };
        let is_its = |status: &StatusResponse| {
            status.header.as_ref().is_some_and(|header| header.member_id == member.id)
        };
        let why = match answer {
            Ok(status) if is_its(&status) => return Ok(status),
            Ok(_) => format!("another member answers at {own}"),
            Err(why) => why,
        };
        for url in urls.iter().filter(|url| *url != own && **url != self.endpoint) {
            if let Some(status) = ask(url).await.ok().filter(is_its) {
                return Ok(status);
            }
        }
        Err(why)
    }

    async fn within<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> HostResult<T> {
        call_with_timeout(limit, call).await.map_err(|why| self.error(why))
    }

    fn error(&self, mut why: String) -> HostError {
        // With etcd's own authentication on, the API server's user may lack the role `root`.
        if self.external.is_some() {
            why.push_str(". Hint: To look after this etcd yourself, plan with `--accept external-etcd`");
        }
        error(self.what, self.endpoint.clone(), why)
    }
}

fn error(what: &str, endpoint: String, why: String) -> HostError {
    HostError::Api { what: what.to_owned(), endpoint, why, transient: true }
}

#[async_trait]
impl Etcd for RealEtcd {
    async fn client_url(&self) -> HostResult<String> {
        self.endpoint().await
    }

    async fn head(&self) -> HostResult<EtcdHead> {
        let etcd = self.any("cannot read the revision of this node's etcd").await?;
        let mut client = MaintenanceClient::new(etcd.channel.clone());
        let status = etcd.within(REQUEST_TIMEOUT, client.status(StatusRequest {})).await?;
        let revision = status.header.and_then(|header| u64::try_from(header.revision).ok());
        Ok(EtcdHead { version: status.version, revision: revision.unwrap_or_default() })
    }

    async fn keys(&self, revision: u64) -> HostResult<u64> {
        let etcd = self.any("cannot count the keys of this node's etcd").await?;
        let mut client = KvClient::new(etcd.channel.clone());
        // For etcd, the range from `\0` to `\0` means all keys. With `serializable`, this member
        // answers without asking the other members.
        let request = RangeRequest {
            key: vec![0],
            range_end: vec![0],
            revision: i64::try_from(revision).unwrap_or(i64::MAX),
            serializable: true,
            count_only: true,
        };
        let counted = etcd.within(COUNT_TIMEOUT, client.range(request)).await?;
        Ok(u64::try_from(counted.count).unwrap_or_default())
    }

    async fn get(&self, key: &str) -> HostResult<EtcdValue> {
        let etcd = self.local("cannot read a key from this node's etcd").await?;
        let mut client = KvClient::new(etcd.channel.clone());
        let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
        let found = etcd.within(REQUEST_TIMEOUT, client.range(request)).await?;
        let header = found.header.unwrap_or_default();
        let value = found.kvs.into_iter().next().map(|entry| entry.value);
        Ok(EtcdValue { cluster_id: header.cluster_id, member_id: header.member_id, value })
    }

    async fn put(&self, _: &Permit, key: &str, value: &[u8]) -> HostResult<()> {
        let etcd = self.local("cannot write a key to this node's etcd").await?;
        let mut client = KvClient::new(etcd.channel.clone());
        let request = PutRequest { key: key.into(), value: value.into() };
        etcd.within(REQUEST_TIMEOUT, client.put(request)).await.map(drop)
    }

    async fn members(&self) -> HostResult<Vec<EtcdMember>> {
        let etcd = self.any("cannot reach this node's etcd").await?;
        let list = etcd.list().await?;
        let connected = list.header.unwrap_or_default().member_id;
        let local = etcd.external.is_none().then_some(connected);
        let asked = list.members.into_iter().map(|member| async {
            let status = if member.id == connected {
                status(Ok(etcd.channel.clone())).await
            } else {
                etcd.status_of(&member).await
            };
            to_etcd_member(member, local, status)
        });
        Ok(join_all(asked).await)
    }

    async fn other_members_valid_for(&self, address: IpAddr) -> HostResult<Vec<SocketAddr>> {
        let list = self.local("cannot reach this node's etcd").await?.list().await?;
        let local = list.header.unwrap_or_default().member_id;
        let tls = self.tls().await?.domain_name(address.to_string());
        let others = list.members.iter().filter(|member| member.id != local && !member.is_learner);
        let asked = others.map(|member| async {
            let url = member.client_urls.first()?;
            let status = status(connect(url, tls.clone()).await).await.ok()?;
            let is_healthy = status.leader != 0 && status.errors.is_empty();
            // A member that advertises a loopback address would lead back to this node.
            manifest::address(url).filter(|other| is_healthy && !other.ip().is_loopback())
        });
        Ok(join_all(asked).await.into_iter().flatten().collect())
    }

    async fn alarms(&self) -> HostResult<Vec<String>> {
        let etcd = self.any("cannot read etcd's alarms").await?;
        let request = AlarmRequest { action: AlarmAction::Get.into(), ..AlarmRequest::default() };
        let mut client = MaintenanceClient::new(etcd.channel.clone());
        let alarms = etcd.within(REQUEST_TIMEOUT, client.alarm(request)).await?.alarms;
        if alarms.is_empty() {
            return Ok(Vec::new());
        }
        let members = etcd.list().await?.members;
        let raised = alarms.into_iter().map(|alarm| {
            let name = members.iter().find(|member| member.id == alarm.member_id).map(name_of);
            let name = name.unwrap_or_else(|| format!("member {:x}", alarm.member_id));
            let kind = AlarmType::try_from(alarm.alarm).map_or("an unknown alarm", |kind| kind.as_str_name());
            format!("{kind} on {name}")
        });
        Ok(raised.collect())
    }

    async fn remove_member(&self, _: &Permit, id: u64) -> HostResult<()> {
        let etcd = self.local("cannot remove a member from etcd").await?;
        let mut client = ClusterClient::new(etcd.channel.clone());
        let removal = async {
            match client.member_remove(MemberRemoveRequest { id }).await {
                // The member was already removed.
                Err(status) if status.code() == Code::NotFound => Ok(tonic::Response::new(())),
                removed => removed.map(|_| tonic::Response::new(())),
            }
        };
        etcd.within(REQUEST_TIMEOUT, removal).await
    }

    async fn downgrade(&self, _: &Permit, to: Option<EtcdRelease>) -> HostResult<()> {
        let (what, action) = match to {
            Some(_) => ("cannot start etcd's downgrade", DowngradeAction::Enable),
            None => ("cannot cancel etcd's downgrade", DowngradeAction::Cancel),
        };
        let etcd = self.local(what).await?;
        let version = to.map_or_default(|to| format!("{}.{}", to.major, to.minor));
        let mut client = MaintenanceClient::new(etcd.channel.clone());
        etcd.within(REQUEST_TIMEOUT, client.downgrade(DowngradeRequest { action: action.into(), version }))
            .await
            .map(drop)
    }

    async fn move_leader(&self, _: &Permit, id: u64) -> HostResult<()> {
        let etcd = self.local("cannot move etcd's leadership to another member").await?;
        let mut client = MaintenanceClient::new(etcd.channel.clone());
        etcd.within(REQUEST_TIMEOUT, client.move_leader(MoveLeaderRequest { target_id: id })).await.map(drop)
    }

    async fn snapshot(&self, sink: &mut dyn ChunkSink) -> HostResult<()> {
        let etcd = self.any("cannot take a snapshot of etcd").await?;
        let mut client = MaintenanceClient::new(etcd.channel.clone());
        let mut chunks = etcd.within(REQUEST_TIMEOUT, client.snapshot(SnapshotRequest {})).await?;
        loop {
            let chunk = tokio::time::timeout(CHUNK_TIMEOUT, chunks.message())
                .await
                .map_err(|_| etcd.error(format!("etcd sent no data for {CHUNK_TIMEOUT:?}")))?
                .map_err(|status| etcd.error(error_text(&status)))?;
            match chunk {
                Some(chunk) => sink.chunk(&chunk.blob).await?,
                None => return Ok(()),
            }
        }
    }
}

async fn connect(url: &str, tls: ClientTlsConfig) -> Result<Channel, String> {
    let endpoint = Endpoint::from_shared(url.to_owned()).map_err(|error| causes(&error))?;
    let endpoint = if url.starts_with("http://") { Ok(endpoint) } else { endpoint.tls_config(tls) };
    let endpoint = endpoint.map_err(|error| causes(&error))?.connect_timeout(STATUS_TIMEOUT);
    endpoint.connect_with_connector(tower::service_fn(open_socket)).await.map_err(|error| causes(&error))
}

/// Connects to the first address of the URL's host that accepts.
pub(crate) async fn open_socket(url: Uri) -> io::Result<TokioIo<TcpStream>> {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in lookup_host((host, url.port_u16().unwrap_or(443))).await? {
        match without_detour(address).await {
            Ok(socket) => return Ok(TokioIo::new(socket)),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Reaches this node's member also while a detour leads around it. Otherwise the agent would take
/// another member's health and data for those of this one.
async fn without_detour(member: SocketAddr) -> io::Result<TcpStream> {
    let socket = if member.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if member.ip().is_loopback() || member.ip().is_unspecified() {
        match SockRef::from(&socket).set_priority(NO_DETOUR) {
            // A process that may not set the priority cannot open a detour either.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            set => set?,
        }
    }
    socket.set_nodelay(true)?;
    socket.connect(member).await
}

async fn status(channel: Result<Channel, String>) -> Result<StatusResponse, String> {
    call_with_timeout(STATUS_TIMEOUT, MaintenanceClient::new(channel?).status(StatusRequest {})).await
}

async fn call_with_timeout<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, String> {
    match tokio::time::timeout(limit, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(error_text(&status)),
        Err(_) => Err(format!("no answer within {limit:?}")),
    }
}

fn error_text(status: &tonic::Status) -> String {
    format!("{} ({:?})", status.message(), status.code())
}

fn name_of(member: &Member) -> String {
    if member.name.is_empty() { format!("member {:x}", member.id) } else { member.name.clone() }
}

fn to_etcd_member(member: Member, local: Option<u64>, status: Result<StatusResponse, String>) -> EtcdMember {
    EtcdMember {
        id: member.id,
        name: member.name,
        peer_urls: member.peer_urls,
        learner: member.is_learner,
        local: Some(member.id) == local,
        status: status.map(|status| EtcdStatus {
            storage_version: status.storage_version.parse().ok(),
            is_downgrading: status.downgrade_info.is_some_and(|info| info.enabled),
            version: status.version,
            db_size: u64::try_from(status.db_size).unwrap_or_default(),
            leader: status.leader,
            errors: status.errors,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::NodeFolder;

    #[tokio::test]
    async fn configured_etcd_endpoint_overrides_the_one_in_the_manifest() {
        let folder = NodeFolder::new();
        let endpoint = async |configured: Option<&str>| {
            let configured = configured.map(str::to_owned);
            let etcd = RealEtcd::new(folder.layout.clone(), folder.files.clone(), configured);
            etcd.endpoint().await.unwrap()
        };
        assert_eq!(endpoint(None).await, "https://127.0.0.1:2379");
        let manifest = "spec: {containers: [{name: etcd, command: [etcd, \
                        '--listen-client-urls=https://[::1]:2379,https://[fd00::1]:2379']}]}";
        folder.put("etc/kubernetes/manifests/etcd.yaml", manifest, 0o600);
        assert_eq!(endpoint(None).await, "https://[::1]:2379");
        assert_eq!(endpoint(Some("https://cp1:1")).await, "https://cp1:1");
    }

    // Invariant: API-4
    #[tokio::test]
    async fn agent_takes_no_detour_to_its_own_member_under_any_name() {
        let member = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let expected = SockRef::from(&member).set_priority(NO_DETOUR).map_or(0, |()| NO_DETOUR);
        for host in ["127.0.0.1", "localhost"] {
            let url = format!("https://{host}:{}", member.local_addr().unwrap().port());
            let socket = open_socket(url.parse().unwrap()).await.unwrap();
            assert_eq!(SockRef::from(socket.inner()).priority().unwrap(), expected, "{host}");
        }
    }

    #[tokio::test]
    async fn error_says_how_to_replace_each_missing_etcd_certificate() {
        let folder = NodeFolder::new();
        let etcd = RealEtcd::new(folder.layout.clone(), folder.files.clone(), None);
        for (missing, cure) in [
            ("ca.crt", "Copy it from another control plane"),
            ("healthcheck-client.crt", "`kubeadm init phase certs etcd-healthcheck-client --cert-dir="),
            ("healthcheck-client.key", "`kubeadm init phase certs etcd-healthcheck-client --cert-dir="),
        ] {
            let error = etcd.tls().await.unwrap_err().to_string();
            assert!(error.contains(&format!("/{missing} is missing. ")) && error.contains(cure), "{error}");
            folder.put(&format!("etc/kubernetes/pki/etcd/{missing}"), "", 0o600);
        }
        assert!(etcd.tls().await.is_ok());
    }
}
