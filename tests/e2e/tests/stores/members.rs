//! A real etcd of three members, with mutual TLS and etcd's default limits.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_fleet::binaries::Binaries;
use liftlock_fleet::process::Process;
use liftlock_standin::pki::Authority;
use liftlock_store::etcd::{Candidate, Etcd, EtcdStore, Standing};
use liftlock_testing::scratch;
use serde_json::Value;
use tempfile::TempDir;

use crate::relay::{Passing, relay};
use crate::see;

pub(crate) struct Members {
    pub(crate) processes: [Option<Process>; 3],
    addresses: [Addresses; 3],
    /// The advertised address of the member that is cut off from the others.
    cut_off: Arc<Mutex<Option<String>>>,
    flags: &'static [&'static str],
    folder: TempDir,
}

#[derive(Clone, Copy)]
struct Addresses {
    client: SocketAddr,
    peer: SocketAddr,
    /// The relay through which the other members reach `peer`.
    advertised: SocketAddr,
}

impl Members {
    pub(crate) fn start() -> Self {
        Self::start_with(&[])
    }

    pub(crate) fn start_with(flags: &'static [&'static str]) -> Self {
        // With an address of its own, no other socket takes the port of a killed member.
        static NEXT: AtomicU8 = AtomicU8::new(1);
        let host = Ipv4Addr::new(127, 0, 237, NEXT.fetch_add(1, Ordering::Relaxed));
        let cut_off = Arc::new(Mutex::new(None::<String>));
        let ports = [(); 3].map(|()| [(); 3].map(|()| TcpListener::bind((host, 0)).unwrap()));
        let addresses = ports.map(|ports| {
            let [client, peer, advertised] = ports.each_ref().map(|port| port.local_addr().unwrap());
            let ([.., listener], cut_off) = (ports, Arc::clone(&cut_off));
            // The headers of a request between members name both of them.
            relay(listener, vec![peer], move |data| {
                cut_off.lock().unwrap().as_ref().is_some_and(|member| data.opening.contains(member))
            });
            Addresses { client, peer, advertised }
        });
        let folder = scratch::folder().unwrap();
        let mut members = Self { processes: [None, None, None], addresses, cut_off, flags, folder };
        let ca = Authority::create("etcd", &members.path("etcd"), "authority").unwrap();
        let both = ca.issue("liftlock", "", &[host.to_string()]).unwrap();
        let secret = "0123456789abcdef".repeat(2);
        for (name, text) in [
            ("ca.pem", ca.certificate),
            ("cert.pem", both.certificate),
            ("key.pem", both.key),
            ("secret", secret),
        ] {
            fs::write(members.path("etcd").join(name), text).unwrap();
        }
        members.start_missing();
        members
    }

    /// A path in this etcd's folder. The credentials are in `etcd`.
    pub(crate) fn path(&self, name: &str) -> Utf8PathBuf {
        Utf8Path::from_path(self.folder.path()).unwrap().join(name)
    }

    /// Starts the members that do not run, and waits until all answer.
    pub(crate) fn start_missing(&mut self) {
        for member in 0..3 {
            let (Addresses { client, peer, .. }, pki) = (self.addresses[member], self.path("etcd"));
            let mut flags = self.membership(member);
            flags.extend([
                format!("--listen-peer-urls=http://{peer}"),
                format!("--listen-client-urls=https://{client}"),
                format!("--advertise-client-urls=https://{client}"),
                format!("--trusted-ca-file={pki}/ca.pem"),
                format!("--cert-file={pki}/cert.pem"),
                format!("--key-file={pki}/key.pem"),
            ]);
            flags.extend(
                ["--client-cert-auth", "--pre-vote"].iter().chain(self.flags).map(|&flag| flag.to_owned()),
            );
            let log = self.path(&format!("{member}.log"));
            self.processes[member].get_or_insert_with(|| {
                Process::start(Binaries::find().unwrap(), "etcd".into(), &flags, &[], &log).unwrap()
            });
        }
        (0..3).for_each(|member| see("a member of etcd", || self.has_quorum(member)));
    }

    fn membership(&self, member: usize) -> Vec<String> {
        let all = [0, 1, 2].map(|other| format!("m{other}=http://{}", self.addresses[other].advertised));
        vec![
            format!("--name=m{member}"),
            format!("--data-dir={}", self.path(&member.to_string())),
            format!("--initial-cluster={}", all.join(",")),
            format!("--initial-advertise-peer-urls=http://{}", self.addresses[member].advertised),
        ]
    }

    /// Replaces the data of all members with a snapshot.
    pub(crate) fn restore(&mut self, snapshot: &Utf8Path) {
        self.processes = [None, None, None];
        for member in 0..3 {
            fs::remove_dir_all(self.path(&member.to_string())).unwrap();
            let flags = self.membership(member);
            let mut command = vec!["snapshot", "restore", snapshot.as_str()];
            command.extend(flags.iter().map(String::as_str));
            self.etcdctl(member, &command).unwrap();
        }
        self.start_missing();
    }

    /// Runs etcdctl against one member, and returns its output or its complaint.
    pub(crate) fn etcdctl(&self, member: usize, arguments: &[&str]) -> Result<String, String> {
        let output = Command::new("etcdctl")
            .current_dir(self.path("etcd"))
            .args(["--cacert=ca.pem", "--cert=cert.pem", "--key=key.pem"])
            .arg(format!("--endpoints=https://{}", self.addresses[member].client))
            .args(arguments)
            .output();
        let output = output.map_err(|error| format!("this test needs etcdctl on the PATH: {error}")).unwrap();
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    pub(crate) fn has_quorum(&self, member: usize) -> bool {
        self.etcdctl(member, &["--command-timeout=500ms", "get", "anything"]).is_ok()
    }

    pub(crate) fn status(&self, member: usize) -> Value {
        let json = self.etcdctl(member, &["endpoint", "status", "--write-out=json"]).unwrap();
        serde_json::from_str::<Value>(&json).unwrap()[0]["Status"].take()
    }

    /// The member that is etcd's own leader.
    pub(crate) fn leader(&self) -> usize {
        let leads = |status: Value| status["leader"] == status["header"]["member_id"];
        (0..3).find(|member| leads(self.status(*member))).unwrap()
    }

    /// Separates a member from the others, or ends the separation. Clients still reach it.
    pub(crate) fn cut_off(&self, member: Option<usize>) {
        *self.cut_off.lock().unwrap() = member.map(|member| self.addresses[member].advertised.to_string());
    }

    /// The setting `store` for a client that tries the member `first` first.
    pub(crate) fn url(&self, first: usize) -> String {
        let members = [0, 1, 2].map(|offset| self.addresses[(first + offset) % 3].client.to_string());
        format!("etcd://{}", members.join(","))
    }

    /// Starts a relay for clients of the first member, and returns its address.
    pub(crate) fn behind(
        &self,
        is_held: impl Fn(&Passing<'_>) -> bool + Clone + Send + 'static,
    ) -> SocketAddr {
        let listener = TcpListener::bind((self.addresses[0].client.ip(), 0)).unwrap();
        let address = listener.local_addr().unwrap();
        relay(listener, vec![self.addresses[0].client], is_held);
        address
    }

    pub(crate) fn candidate(&self, url: &str) -> Candidate {
        let etcd = Etcd::new(&url.parse().unwrap(), self.path("etcd").as_std_path()).unwrap();
        Candidate::enter(&etcd, "a test").unwrap()
    }

    /// Waits for the lead, and opens the store.
    pub(crate) fn store(&self) -> EtcdStore {
        lead(self.candidate(&self.url(0)))
    }

    /// The keys that start with `prefix`.
    pub(crate) fn keys(&self, prefix: &str) -> Vec<String> {
        let keys = self.etcdctl(0, &["get", "--prefix", "--keys-only", prefix]).unwrap();
        keys.split_whitespace().map(str::to_owned).collect()
    }

    /// Removes all candidates from the election, as the end of their leases does.
    pub(crate) fn depose(&self) {
        self.etcdctl(0, &["del", "--prefix", "/liftlock/election/"]).unwrap();
    }
}

/// Waits until the candidate leads, and opens the store.
pub(crate) fn lead(candidate: Candidate) -> EtcdStore {
    see("the lead", || candidate.standing() != Standing::StandsBy);
    EtcdStore::open(Arc::new(candidate)).unwrap()
}
