//! Simulates etcd: each control plane has a member, which is healthy while its container runs.

use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;
use std::time::Duration;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{
    ChunkSink, Etcd, EtcdHead, EtcdMember, EtcdStatus, EtcdValue, HostError, HostResult,
};
use liftlock_agent_node::control_plane_folders::EtcdFolders;
use liftlock_agent_node::static_pod::StaticPod;
use liftlock_proto::etcd_release::EtcdRelease;

use super::bolt;
use super::fault::SnapshotFault;
use super::node::{NodeTwin, refusal};
use super::world::World;

/// The size of each message when a snapshot is streamed, in bytes. The size is deliberately not a
/// power of two: some messages should end in the middle of a database page.
const CHUNK: usize = 7000;

/// Every simulated etcd member reports this revision and this number of keys. Both values stay the
/// same even when the cluster's objects change, because no test needs other values.
const REVISION: u64 = 42;
const KEYS: u64 = 17;

/// The version of an external etcd.
const EXTERNAL: &str = "3.5.16";

/// The byte offset at which the database stores the name of its first bucket. That name is `key`.
const NAME_OF_THE_FIRST_BUCKET: usize = 3 * 4096 + 16 + 2 * 16;

/// A member stores each written key as a file with this prefix in its data folder. So a copy of the
/// folder has the keys of the time at which it was made. Members do not share these keys.
pub(super) const KEY_FILES: &str = "/member/key-";

fn key_file(folder: &Utf8Path, key: &str) -> Utf8PathBuf {
    format!("{folder}{KEY_FILES}{}", key.replace('/', "-")).into()
}

static DATABASE: LazyLock<Vec<u8>> = LazyLock::new(|| database_at(REVISION));

fn database_at(revision: u64) -> Vec<u8> {
    let objects: Vec<_> = (0..KEYS).map(|at| (format!("/registry/{at:03}"), vec![1; 20])).collect();
    bolt::database(revision, &objects)
}

impl NodeTwin {
    fn etcd_error(&self, what: &str, why: &str) -> HostError {
        refusal(what, &format!("https://{}:2379", self.name), why, true)
    }

    /// The version of the member that gets this agent's requests: the one on this node, or any of an
    /// external etcd. Fails if it does not run.
    fn require_member(&self, what: &str) -> HostResult<String> {
        let external = self.world(|world| world.external_etcd.contains(&true).then(|| EXTERNAL.to_owned()));
        self.etcd_version(&self.name).or(external).ok_or_else(|| self.etcd_error(what, "connection refused"))
    }

    /// The name of each member, and its version if it runs.
    fn versions(&self) -> (Vec<String>, Vec<Option<String>>) {
        let (names, external) =
            self.world(|world| (world.cluster.etcd_members.clone(), world.external_etcd.clone()));
        let external = (1..)
            .zip(external)
            .map(|(number, runs)| (format!("etcd{number}"), runs.then(|| EXTERNAL.to_owned())));
        names.iter().map(|name| (name.clone(), self.etcd_version(name))).chain(external).unzip()
    }

    /// The data folder with which this node's member was started. Fails if etcd has no quorum.
    async fn etcd_folder(&self) -> HostResult<Utf8PathBuf> {
        self.members().await?;
        let manifest =
            self.machine(|machine| machine.containers.get("etcd").map(|etcd| etcd.manifest.clone()))?;
        let folder = EtcdFolders::of(&StaticPod::parse("etcd", &manifest.unwrap_or_default())?).data;
        self.machine(|machine| machine.resolve(&folder))
    }

    /// The version of an etcd member, such as `3.5.15`. It is read from the image tag of the
    /// member's container.
    fn etcd_version(&self, member: &str) -> Option<String> {
        self.world(|world| {
            let machine = world.machine(member).filter(|machine| machine.powered)?;
            let (_, tag) = machine.containers.get("etcd")?.image.rsplit_once(':')?;
            Some(tag.split('-').next().unwrap_or(tag).to_owned())
        })
    }
}

#[async_trait]
impl Etcd for NodeTwin {
    async fn client_url(&self) -> HostResult<String> {
        Ok("https://127.0.0.1:2379".to_owned())
    }

    async fn head(&self) -> HostResult<EtcdHead> {
        let version = self.require_member("cannot read the revision of this node's etcd")?;
        Ok(EtcdHead { version, revision: REVISION })
    }

    async fn keys(&self, revision: u64) -> HostResult<u64> {
        self.require_member("cannot count the keys of this node's etcd")?;
        Ok(KEYS.min(revision))
    }

    /// Both ids are 1, unless a test writes `member/cluster-id` or `member/member-id`.
    async fn get(&self, key: &str) -> HostResult<EtcdValue> {
        let folder = self.etcd_folder().await?;
        // Each member's disk holds only what its own agent has put.
        let replicated = self.world(|world| {
            let mut others = world.machines().filter(|machine| machine.name != self.name);
            others.find_map(|machine| machine.disk.read(&key_file(&folder, key)).map(<[u8]>::to_vec))
        });
        self.machine(|machine| {
            let id =
                |file: &str| String::from_utf8_lossy(machine.disk.read(&folder.join(file))?).parse().ok();
            EtcdValue {
                cluster_id: id("member/cluster-id").unwrap_or(1),
                member_id: id("member/member-id").unwrap_or(1),
                value: machine.disk.read(&key_file(&folder, key)).map(<[u8]>::to_vec).or(replicated),
            }
        })
    }

    async fn put(&self, _: &Permit, key: &str, value: &[u8]) -> HostResult<()> {
        let file = key_file(&self.etcd_folder().await?, key);
        let refused =
            || self.etcd_error("cannot write a key to this node's etcd", "etcdserver: request timed out");
        let put = |world: &mut World| {
            if let Some(machine) = world.machine_mut(&self.name) {
                machine.disk.put(file, value, 0o600);
            }
        };
        self.change("put a key into etcd", refused, put).await
    }

    async fn members(&self) -> HostResult<Vec<EtcdMember>> {
        self.require_member("cannot list etcd's members")?;
        let (names, versions) = self.versions();
        let alive = versions.iter().flatten().count();
        if alive <= names.len() / 2 {
            return Err(self.etcd_error("cannot list etcd's members", "etcdserver: no leader"));
        }
        let (downgrade, now) = self.world(|world| (world.cluster.etcd_downgrade, world.now()));
        let converted = downgrade.filter(|(_, at)| *at <= now).map(|(release, _)| release);
        // While the members have different versions, all use the format of the earliest.
        let earliest = versions.iter().flatten().flat_map(|version| version.parse()).chain(converted).min();
        let ids = 1..;
        Ok(ids
            .zip(names.into_iter().zip(versions))
            .map(|(id, (name, version))| EtcdMember {
                id,
                peer_urls: vec![format!("https://{name}:2380")],
                learner: false,
                local: name == self.name,
                name,
                status: version.ok_or_else(|| "connection refused".to_owned()).map(|version| EtcdStatus {
                    version,
                    db_size: 4096,
                    leader: self.world(|world| world.cluster.etcd_leader),
                    errors: Vec::new(),
                    storage_version: earliest,
                    is_downgrading: downgrade.is_some(),
                }),
            })
            .collect())
    }

    async fn alarms(&self) -> HostResult<Vec<String>> {
        self.require_member("cannot list etcd's alarms")?;
        Ok(self.world(|world| world.etcd_alarms.clone()))
    }

    async fn remove_member(&self, _: &Permit, id: u64) -> HostResult<()> {
        let what = "cannot remove a member from etcd";
        self.require_member(what)?;
        let refused = || self.etcd_error(what, "etcdserver: request timed out");
        let remove = |world: &mut World| {
            let members = &mut world.cluster.etcd_members;
            if let Some(at) = usize::try_from(id).ok().and_then(|id| id.checked_sub(1))
                && at < members.len()
            {
                members.remove(at);
            }
        };
        self.change("remove a member of etcd", refused, remove).await
    }

    async fn other_members_valid_for(&self, _: IpAddr) -> HostResult<Vec<SocketAddr>> {
        let others =
            self.members().await?.into_iter().filter(|member| !member.local && member.status.is_ok());
        Ok((2..).zip(others).map(|(number, _)| ([192, 0, 2, number], 2379).into()).collect())
    }

    async fn downgrade(&self, _: &Permit, to: Option<EtcdRelease>) -> HostResult<()> {
        let refused = |why| self.etcd_error("cannot change etcd's downgrade", why);
        if self.world(|world| world.cluster.etcd_downgrade.is_some()) == to.is_some() {
            return Err(refused(if to.is_some() {
                "cluster has a downgrade job in progress"
            } else {
                "no inflight downgrade job"
            }));
        }
        let set = |world: &mut World| {
            world.cluster.etcd_downgrade = to.map(|to| (to, world.now() + Duration::from_secs(8)));
        };
        self.change("change etcd's downgrade", || refused("etcdserver: request timed out"), set).await
    }

    async fn move_leader(&self, _: &Permit, id: u64) -> HostResult<()> {
        let refused = || self.etcd_error("cannot move etcd's leadership", "etcdserver: request timed out");
        self.change("move etcd's leadership", refused, |world| world.cluster.etcd_leader = id).await
    }

    async fn snapshot(&self, sink: &mut dyn ChunkSink) -> HostResult<()> {
        self.require_member("cannot take a snapshot of etcd")?;
        let fault = self.world(|world| world.snapshot_fault);
        let mut database = match fault {
            Some(SnapshotFault::Behind) => database_at(REVISION - 1),
            _ => DATABASE.clone(),
        };
        if let Some(SnapshotFault::CorruptAtSource) = fault
            && let Some(byte) = database.get_mut(NAME_OF_THE_FIRST_BUCKET)
        {
            *byte ^= 1;
        }
        let mut bytes = bolt::snapshot(database);
        match fault {
            Some(SnapshotFault::Flipped) => {
                if let Some(byte) = bytes.get_mut(1000) {
                    *byte ^= 1;
                }
            }
            Some(SnapshotFault::CutOff) => bytes.truncate(1024),
            Some(SnapshotFault::CorruptAtSource | SnapshotFault::Behind) | None => {}
        }
        for chunk in bytes.chunks(CHUNK) {
            sink.chunk(chunk).await?;
        }
        Ok(())
    }
}
