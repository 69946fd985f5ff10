//! The API of the cluster's etcd.

use std::net::{IpAddr, SocketAddr};

use async_trait::async_trait;
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::v1::EtcdMemberEntry;

use crate::lease::Permit;
use crate::{ChunkSink, HostResult};

/// etcd's own API. If etcd is external, any working member takes the place of this node's in `head`,
/// `keys`, `members`, `alarms` and `snapshot`, and the other methods fail.
#[async_trait]
pub trait Etcd: Send + Sync {
    /// The URL at which this client reaches the etcd member on this node.
    async fn client_url(&self) -> HostResult<String>;
    /// The version and revision of the etcd member on this node.
    async fn head(&self) -> HostResult<EtcdHead>;
    /// Asks this node's etcd member how many keys existed at `revision`.
    async fn keys(&self, revision: u64) -> HostResult<u64>;
    /// Reads a key from this node's etcd member. The member answers only after it has applied every
    /// write that its cluster has confirmed.
    async fn get(&self, key: &str) -> HostResult<EtcdValue>;
    /// Writes a key through this node's etcd member.
    async fn put(&self, permit: &Permit, key: &str, value: &[u8]) -> HostResult<()>;
    /// Returns all members of the etcd cluster. Asks each member for its own status.
    async fn members(&self) -> HostResult<Vec<EtcdMember>>;
    /// The client addresses of the other voting members that are healthy, and whose certificates a
    /// client accepts that has connected to `address`.
    async fn other_members_valid_for(&self, address: IpAddr) -> HostResult<Vec<SocketAddr>>;
    /// The active alarms of etcd, such as `NOSPACE on cp2`.
    async fn alarms(&self) -> HostResult<Vec<String>>;
    /// Removes the member with this id from the etcd cluster. Also succeeds if there is no such
    /// member.
    async fn remove_member(&self, permit: &Permit, id: u64) -> HostResult<()>;
    /// Makes the member with this id the leader. Fails unless this node's member is the leader.
    async fn move_leader(&self, permit: &Permit, id: u64) -> HostResult<()>;
    /// Makes all members convert their data for the minor version of `to`. With `None`, cancels
    /// this. etcd refuses either request if it has been carried out already.
    async fn downgrade(&self, permit: &Permit, to: Option<EtcdRelease>) -> HostResult<()>;
    /// Streams a snapshot of this node's etcd member to `sink`. The stream contains the bbolt
    /// database file, followed by the file's SHA-256 (32 bytes).
    async fn snapshot(&self, sink: &mut dyn ChunkSink) -> HostResult<()>;
}

/// One etcd member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdMember {
    /// The member's id.
    pub id: u64,
    /// The etcd member's name. Empty if the member has never started.
    pub name: String,
    /// The URLs at which other members reach this member: `https://10.0.0.1:2380`.
    pub peer_urls: Vec<String>,
    /// Whether the member is a learner, which has no vote yet.
    pub learner: bool,
    /// Whether this is the member that kubeadm runs on this node.
    pub local: bool,
    /// The etcd member's status, or the reason why the member did not answer.
    pub status: Result<EtcdStatus, String>,
}

/// The value of a key in etcd, and who has answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdValue {
    /// The id of the etcd cluster.
    pub cluster_id: u64,
    /// The id of the member.
    pub member_id: u64,
    /// The value; `None` if the key does not exist.
    pub value: Option<Vec<u8>>,
}

/// The version and revision of an etcd member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdHead {
    /// The member's version: `3.4.13`.
    pub version: String,
    /// The revision of the last change that the etcd member has applied.
    pub revision: u64,
}

/// An etcd member's answer to a status request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EtcdStatus {
    /// The member's version: `3.4.13`.
    pub version: String,
    /// The size of the member's database in bytes.
    pub db_size: u64,
    /// The id of etcd's leader; 0 if this etcd member sees no leader.
    pub leader: u64,
    /// Errors that the member reports about itself.
    pub errors: Vec<String>,
    /// The oldest version that can read the member's data. `None` before etcd 3.6.
    pub storage_version: Option<EtcdRelease>,
    /// Whether a downgrade is under way. Always false before etcd 3.6.
    pub is_downgrading: bool,
}

impl From<EtcdMember> for EtcdMemberEntry {
    fn from(member: EtcdMember) -> Self {
        let flaw = match member.status {
            Err(why) => why,
            Ok(status) if status.leader == 0 => "the member reports no leader".to_owned(),
            Ok(status) => status.errors.join("; "),
        };
        Self { id: member.id, name: member.name, peer_urls: member.peer_urls, learner: member.learner, flaw }
    }
}
