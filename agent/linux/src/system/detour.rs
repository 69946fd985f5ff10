//! Opens a detour around a server of this node: starts the process that passes connections on,
//! and tells the kernel to hand them to it.
//!
//! The process listens only while the agent holds the other end of a socket pair, the lifeline.
//! Without a listener, the kernel's rule has no effect. So no crash can leave the detour open.

use std::collections::BTreeMap;
use std::io;
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::time::Duration;

use async_trait::async_trait;
use camino::Utf8PathBuf;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{Around, Detour, HostResult, Layout, Route};
use liftlock_proto::argv;
use socket2::{Domain, SockRef, Socket, Type};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::sync::Mutex;

use super::programs::{Programs, not_started};

/// The time limit for `nft`, and for the start of the process.
const LIMIT: Duration = Duration::from_secs(30);

/// All clients of an API server reconnect at the same moment.
const BACKLOG: i32 = 4096;

/// The detours of a real machine.
pub struct RealDetour {
    programs: Programs,
    /// A file that only control planes have.
    kubeconfig: Utf8PathBuf,
    lifelines: Mutex<BTreeMap<Around, UnixStream>>,
}

impl RealDetour {
    /// Creates closed detours that look for programs in the folders of `path`.
    pub fn new(layout: &Layout, path: Vec<Utf8PathBuf>) -> Self {
        let kubeconfig = layout.at("/etc/kubernetes/controller-manager.conf");
        Self { programs: Programs::new(layout, path), kubeconfig, lifelines: Mutex::default() }
    }
}

#[async_trait]
impl Detour for RealDetour {
    fn is_possible(&self) -> bool {
        self.programs.find(&argv::nft_close_detour(Around::ApiServer)).is_ok()
    }

    async fn is_open(&self, around: Around) -> bool {
        let is_silent =
            |lifeline| waiting_bytes(lifeline).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        self.lifelines.lock().await.get(&around).is_some_and(is_silent)
    }

    async fn is_unreachable(&self, around: Around) -> bool {
        self.lifelines
            .lock()
            .await
            .get(&around)
            .is_some_and(|lifeline| matches!(waiting_bytes(lifeline), Ok(1..)))
    }

    async fn open(&self, _: &Permit, around: Around, route: &Route) -> HostResult<()> {
        let agent = std::env::current_exe().unwrap_or_else(|_| "liftlock-agent".into());
        let argv = argv::detour_process(&agent.to_string_lossy(), around, &route.others);
        let started = start(self.programs.command(&argv)?, route.own).await;
        let (listener, lifeline) = started.map_err(|error| not_started(&argv, &error.to_string()))?;
        self.programs.output(&argv::nft_open_detour(around, route.own, route.bound, listener), LIMIT).await?;
        self.lifelines.lock().await.insert(around, lifeline);
        Ok(())
    }

    async fn close(&self, around: Around) -> HostResult<()> {
        // The rule goes first. Otherwise a connection could arrive just as the listener closes.
        let _lifeline = self.lifelines.lock().await.remove(&around);
        let argv = argv::nft_close_detour(around);
        if self.kubeconfig.exists() && self.programs.find(&argv).is_ok() {
            self.programs.output(&argv, LIMIT).await?;
        }
        Ok(())
    }
}

/// 0 if the process has closed the detour, and 1 if it has done so because nobody could connect.
fn waiting_bytes(lifeline: &UnixStream) -> io::Result<usize> {
    SockRef::from(lifeline).peek(&mut [MaybeUninit::uninit()])
}

/// Starts the process, and waits until it accepts connections. Returns its address and its lifeline.
async fn start(mut process: Command, own: SocketAddr) -> io::Result<(SocketAddr, UnixStream)> {
    let listener = transparent_listener(own)?;
    let address = listener.local_addr()?;
    let (mut lifeline, theirs) = UnixStream::pair()?;
    process.stdin(OwnedFd::from(listener)).stdout(OwnedFd::from(theirs.into_std()?)).spawn()?;
    // The command still holds copies of both sockets, which would outlive the process.
    drop(process);
    let ended = |_| io::Error::other("it ended at once. Hint: See `journalctl -u liftlock-agent`");
    tokio::time::timeout(LIMIT, lifeline.read_u8()).await?.map_err(ended)?;
    Ok((address, lifeline))
}

/// A socket on a loopback address that may accept connections for other addresses. Only root can
/// create it.
fn transparent_listener(like: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(like), Type::STREAM, None)?;
    // This option has the same effect on an IPv6 socket.
    socket.set_ip_transparent_v4(true)?;
    // Accepted connections occupy the server's port, and inherit this option. Without it, the
    // server could not listen again after its restart.
    socket.set_reuse_address(true)?;
    let loopback: IpAddr =
        if like.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
    socket.bind(&SocketAddr::new(loopback, 0).into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}
