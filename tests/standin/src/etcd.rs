//! A stand-in etcd: the members of a cluster and their gRPC services.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Router;
use futures::Stream;
use liftlock_model::bolt;
use liftlock_proto::etcd::cluster_server::{Cluster, ClusterServer};
use liftlock_proto::etcd::kv_server::{Kv, KvServer};
use liftlock_proto::etcd::maintenance_server::{Maintenance, MaintenanceServer};
use liftlock_proto::etcd::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DowngradeRequest, DowngradeResponse, KeyValue,
    Member as MemberMessage, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberRemoveRequest, MemberRemoveResponse, MoveLeaderRequest, MoveLeaderResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, ResponseHeader, SnapshotRequest, SnapshotResponse,
    StatusRequest, StatusResponse,
};
use sha2::{Digest as _, Sha256};
use tonic::{Request, Response, Status};

use crate::objects::Objects;

/// The page size of a bbolt file, in bytes.
const PAGE: usize = 4096;
/// The size of the chunks in which a snapshot is sent, in bytes. The real etcd uses the same size.
const CHUNK: usize = 32 * 1024;

/// A member of etcd.
#[derive(Debug, Clone)]
pub struct Member {
    /// The member's ID.
    pub id: u64,
    /// The name of the member's node.
    pub name: String,
    /// The member's address.
    pub address: Ipv4Addr,
    /// The running version; `None` if the member does not run.
    pub running: Option<String>,
}

/// All members of etcd, and the objects that they store. Clones are cheap and share this state.
#[derive(Debug, Clone)]
pub struct Ensemble {
    objects: Objects,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    members: Vec<Member>,
    /// The member to which the leadership was last moved. It leads whenever it runs.
    chosen: u64,
    alarms: Vec<AlarmMember>,
    corrupt_snapshots: bool,
    /// Whether there has been a moment at which all etcd members were running.
    complete: bool,
    most_stopped: usize,
    corrupt_database: bool,
    /// Maps a revision to the number of keys that the database had at that revision. An entry is
    /// added whenever the database is read.
    counts: BTreeMap<u64, usize>,
    /// The keys that clients have written directly. Snapshots and counts leave them out.
    written: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Ensemble {
    /// Creates a member for each of these nodes. No member runs yet.
    pub fn new(objects: Objects, nodes: impl Iterator<Item = (String, Ipv4Addr)>) -> Self {
        let member =
            |(name, address): (String, Ipv4Addr)| Member { id: id_of(&name), name, address, running: None };
        let state = State { members: nodes.map(member).collect(), ..State::default() };
        Self { objects, state: Arc::new(Mutex::new(state)) }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Every member.
    pub fn members(&self) -> Vec<Member> {
        self.lock().members.clone()
    }

    /// Records which version the etcd member at `address` runs. A `version` of `None` means that
    /// the member is stopped. A new member gets the name `node` when it first starts.
    pub fn set_running(&self, node: &str, address: Ipv4Addr, version: Option<&str>) {
        let mut state = self.lock();
        for member in state.members.iter_mut().filter(|member| member.address == address) {
            member.running = version.map(str::to_owned);
            if version.is_some() {
                node.clone_into(&mut member.name);
            }
        }
        let stopped = state.members.iter().filter(|member| member.running.is_none()).count();
        state.complete |= stopped == 0;
        if state.complete {
            state.most_stopped = state.most_stopped.max(stopped);
        }
    }

    /// The highest number of etcd members that were stopped at the same time. Counting starts once
    /// all members are running.
    pub fn most_stopped(&self) -> usize {
        self.lock().most_stopped
    }

    /// Raises the alarm NOSPACE for a node's member.
    pub fn raise_nospace(&self, node: &str) {
        let mut state = self.lock();
        if let Some(id) = state.members.iter().find(|member| member.name == node).map(|member| member.id) {
            state.alarms.push(AlarmMember { member_id: id, alarm: AlarmType::Nospace.into() });
        }
    }

    /// Disarms every alarm, as an operator does when there is space again.
    pub fn disarm(&self) {
        self.lock().alarms.clear();
    }

    /// If `corrupt` is true, flips one byte in every snapshot from now on, so that the snapshot's
    /// checksum does not match.
    pub fn corrupt_snapshots(&self, corrupt: bool) {
        self.lock().corrupt_snapshots = corrupt;
    }

    /// Flips one byte in the database of each etcd member. Every later snapshot contains the wrong
    /// byte, but still has a valid checksum.
    pub fn corrupt_database(&self, corrupt: bool) {
        self.lock().corrupt_database = corrupt;
    }

    /// Whether more than half of the members are running.
    pub fn has_quorum(&self) -> bool {
        self.leader() != 0
    }

    fn leader(&self) -> u64 {
        let state = self.lock();
        let running = state.members.iter().filter(|member| member.running.is_some());
        let quorum = running.clone().count() > state.members.len() / 2;
        running
            .map(|member| member.id)
            .min_by_key(|id| *id != state.chosen)
            .filter(|_| quorum)
            .unwrap_or_default()
    }

    /// Returns etcd's database: the cluster's objects in bbolt's file format. The result is at
    /// least as large as a small real database.
    fn database(&self) -> Vec<u8> {
        let (revision, objects) = self.objects.all();
        self.lock().counts.insert(revision, objects.len());
        let values: Vec<_> =
            objects.into_iter().map(|(key, object)| (key, object.to_string().into())).collect();
        let mut bytes = bolt::database(revision, &values);
        bytes.resize(bytes.len().max(64 * PAGE), 0);
        bytes
    }

    /// Returns a snapshot: the database, followed by its 32-byte SHA-256 checksum.
    fn snapshot(&self) -> Vec<u8> {
        let flip = |bytes: &mut Vec<u8>, at: usize| {
            if let Some(byte) = bytes.get_mut(at) {
                *byte ^= 1;
            }
        };
        let mut bytes = self.database();
        let (corrupt_database, corrupt_snapshots) = {
            let state = self.lock();
            (state.corrupt_database, state.corrupt_snapshots)
        };
        if corrupt_database {
            // Damage the database page that lists bbolt's buckets. The page's header contains the
            // page number. Flip one byte of this number.
            flip(&mut bytes, 3 * PAGE);
        }
        let mut bytes = bolt::snapshot(bytes);
        if corrupt_snapshots {
            flip(&mut bytes, 0);
        }
        bytes
    }

    /// Returns a router with the gRPC services of the etcd member at `address`.
    pub fn router(&self, address: Ipv4Addr) -> Router {
        let id = self.members().iter().find(|member| member.address == address).map_or(0, |member| member.id);
        let service = Service { ensemble: self.clone(), id };
        tonic::service::Routes::new(MaintenanceServer::new(service.clone()))
            .add_service(ClusterServer::new(service.clone()))
            .add_service(KvServer::new(service))
            .into_axum_router()
    }
}

/// Derives a member's ID from a text that identifies the member.
fn id_of(text: &str) -> u64 {
    Sha256::digest(text).iter().take(8).fold(0, |id, byte| (id << 8) | u64::from(*byte))
}

/// The gRPC services of one etcd member.
#[derive(Debug, Clone)]
struct Service {
    ensemble: Ensemble,
    id: u64,
}

impl Service {
    fn header(&self) -> ResponseHeader {
        let revision = i64::try_from(self.ensemble.objects.revision()).unwrap_or(i64::MAX);
        ResponseHeader {
            cluster_id: id_of("cluster"),
            member_id: self.id,
            revision,
            ..ResponseHeader::default()
        }
    }

    fn members(&self) -> Vec<MemberMessage> {
        self.ensemble.members().into_iter().map(message).collect()
    }

    fn require_quorum(&self) -> Result<(), Status> {
        if self.ensemble.has_quorum() { Ok(()) } else { Err(Status::unavailable("etcdserver: no leader")) }
    }
}

#[tonic::async_trait]
impl Maintenance for Service {
    async fn alarm(&self, _: Request<AlarmRequest>) -> Result<Response<AlarmResponse>, Status> {
        let alarms = self.ensemble.lock().alarms.clone();
        Ok(Response::new(AlarmResponse { header: Some(self.header()), alarms }))
    }

    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let own = self.ensemble.members().into_iter().find(|member| member.id == self.id);
        let member = own.ok_or_else(|| Status::not_found("etcdserver: member not found"))?;
        let leader = self.ensemble.leader();
        Ok(Response::new(StatusResponse {
            header: Some(self.header()),
            version: member.running.unwrap_or_default(),
            db_size: i64::try_from(self.ensemble.database().len()).unwrap_or(i64::MAX),
            leader,
            errors: if leader == 0 { vec!["etcdserver: no leader".to_owned()] } else { Vec::new() },
            ..StatusResponse::default()
        }))
    }

    async fn downgrade(&self, _: Request<DowngradeRequest>) -> Result<Response<DowngradeResponse>, Status> {
        Err(Status::unimplemented("the simulated etcd cannot downgrade"))
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        if self.ensemble.leader() != self.id {
            return Err(Status::failed_precondition("etcdserver: not leader"));
        }
        self.ensemble.lock().chosen = request.get_ref().target_id;
        Ok(Response::new(MoveLeaderResponse {}))
    }

    type SnapshotStream = Pin<Box<dyn Stream<Item = Result<SnapshotResponse, Status>> + Send>>;

    async fn snapshot(&self, _: Request<SnapshotRequest>) -> Result<Response<Self::SnapshotStream>, Status> {
        let bytes = self.ensemble.snapshot();
        let message =
            |chunk: &[u8]| Ok(SnapshotResponse { blob: chunk.to_vec(), ..SnapshotResponse::default() });
        let messages: Vec<_> = bytes.chunks(CHUNK).map(message).collect();
        Ok(Response::new(Box::pin(futures::stream::iter(messages))))
    }
}

#[tonic::async_trait]
impl Cluster for Service {
    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        if request.into_inner().linearizable {
            self.require_quorum()?;
        }
        Ok(Response::new(MemberListResponse { header: Some(self.header()), members: self.members() }))
    }

    async fn member_add(
        &self,
        request: Request<MemberAddRequest>,
    ) -> Result<Response<MemberAddResponse>, Status> {
        self.require_quorum()?;
        let urls = request.into_inner().peer_urls;
        let host = urls.first().and_then(|url| url.strip_prefix("https://")?.strip_suffix(":2380"));
        let address = host.and_then(|host| host.parse().ok());
        let address = address.ok_or_else(|| Status::invalid_argument("etcdserver: bad peer URL"))?;
        if self.ensemble.members().iter().any(|member| member.address == address) {
            return Err(Status::failed_precondition("etcdserver: Peer URLs already exists"));
        }
        let id = id_of(&format!("{address} at {}", self.ensemble.objects.revision()));
        let member = Member { id, name: String::new(), address, running: None };
        self.ensemble.lock().members.push(member.clone());
        let (header, member) = (Some(self.header()), Some(message(member)));
        Ok(Response::new(MemberAddResponse { header, member, members: self.members() }))
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        self.require_quorum()?;
        let id = request.into_inner().id;
        if !self.ensemble.members().iter().any(|member| member.id == id) {
            return Err(Status::not_found("etcdserver: member not found"));
        }
        self.ensemble.lock().members.retain(|member| member.id != id);
        Ok(Response::new(MemberRemoveResponse { header: Some(self.header()), members: self.members() }))
    }
}

fn message(member: Member) -> MemberMessage {
    // A member has client URLs only after it has started.
    let client_urls =
        if member.name.is_empty() { Vec::new() } else { vec![format!("https://{}:2379", member.address)] };
    MemberMessage {
        id: member.id,
        name: member.name,
        peer_urls: vec![format!("https://{}:2380", member.address)],
        client_urls,
        is_learner: false,
    }
}

#[tonic::async_trait]
impl Kv for Service {
    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let RangeRequest { key, range_end, revision, serializable, .. } = request.into_inner();
        if !serializable {
            self.require_quorum()?;
        }
        if range_end.is_empty() {
            let value = self.ensemble.lock().written.get(&key).cloned();
            let count = value.is_some().into();
            let kvs = value.map(|value| KeyValue { key, value, ..KeyValue::default() }).into_iter().collect();
            return Ok(Response::new(RangeResponse { header: Some(self.header()), kvs, count }));
        }
        let at = u64::try_from(revision).unwrap_or_default();
        let known = self.ensemble.lock().counts.get(&at).copied();
        let count = known.unwrap_or_else(|| self.ensemble.objects.all().1.len());
        Ok(Response::new(RangeResponse {
            header: Some(self.header()),
            kvs: Vec::new(),
            count: i64::try_from(count).unwrap_or(i64::MAX),
        }))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        self.require_quorum()?;
        let PutRequest { key, value } = request.into_inner();
        self.ensemble.lock().written.insert(key, value);
        Ok(Response::new(PutResponse { header: Some(self.header()) }))
    }
}
