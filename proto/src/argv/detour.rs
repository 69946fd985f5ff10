//! The command lines that open and close the detours around a node's servers.

use std::net::{IpAddr, SocketAddr};

use super::{Argv, argv};

/// The server that a detour leads around.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Around {
    /// The node's own components stay with this server, because they expect its certificate.
    /// Closing the detour cuts no connection.
    ApiServer,
    /// Only the agent stays with this member. Closing the detour cuts its connections, so that the
    /// API server does not depend on a member that is upgraded later.
    Etcd,
}

impl Around {
    fn table(self) -> &'static str {
        match self {
            Self::ApiServer => "table inet liftlock-detour",
            Self::Etcd => "table inet liftlock-detour-etcd",
        }
    }

    /// Removes the table, whether or not it exists.
    fn without_table(self) -> String {
        format!("add {0}; delete {0}", self.table())
    }
}

/// The priority (`SO_PRIORITY`) of packets that take no detour. The label is a traffic class,
/// because network plug-ins use the bits of the firewall mark.
pub const NO_DETOUR: u32 = 0x4c4c_0001;

/// `nft`: hands the connections for the port of `own` to the transparent socket at `listener`.
/// With `bound`, it takes only the connections to that address.
///
/// `tproxy` changes no address, so the node's firewall still applies. It ignores connections that
/// are already open, and does nothing once the socket is closed. The rule follows the translation
/// of Service addresses, which has the priority -100.
pub fn nft_open_detour(around: Around, own: SocketAddr, bound: Option<IpAddr>, listener: SocketAddr) -> Argv {
    let (address, port) = (own.ip(), own.port());
    let (ip, loopback) = if own.is_ipv4() { ("ip", "127.0.0.0/8") } else { ("ip6", "::1") };
    let served =
        bound.map_or_else(|| "fib daddr type local".to_owned(), |bound| format!("{ip} daddr {bound}"));
    let direct = format!("{:x}:{:x}", NO_DETOUR >> 16, NO_DETOUR & 0xffff);
    let (own_components, on_loopback) = match around {
        Around::ApiServer => (
            format!(
                "chain direct {{ type filter hook output priority -310;\n\
                 tcp dport {port} {ip} daddr {address} meta skuid 0 meta priority set {direct} accept; }}"
            ),
            format!("{ip} daddr {loopback} accept"),
        ),
        Around::Etcd => Default::default(),
    };
    let rules = [
        &around.without_table(),
        &format!("{} {{", around.table()),
        &own_components,
        "chain detour { type filter hook prerouting priority 10;",
        &format!("meta priority {direct} accept; {on_loopback}"),
        &format!("tcp dport {port} {served} tproxy {ip} to {listener}; }}"),
        "}",
    ];
    argv(&["nft", &rules.join("\n")])
}

/// `nft`: removes the rules of [`nft_open_detour`].
pub fn nft_close_detour(around: Around) -> Argv {
    argv(&["nft", &around.without_table()])
}

/// Runs the program `agent` as the process that passes connections on. It has no privileges, and a
/// scope of its own, so that a restart of the agent's service cuts no connection.
pub fn detour_process(agent: &str, around: Around, servers: &[SocketAddr]) -> Argv {
    let about = "--description=Liftlock passes clients to other control planes";
    let mut argv = argv(&["systemd-run", "--scope", "--collect", "--quiet", about]);
    argv.extend(["--uid=65534", "--gid=65534", agent, "detour"].map(str::to_owned));
    argv.extend((around == Around::Etcd).then(|| "--cut".to_owned()));
    argv.extend(servers.iter().map(ToString::to_string));
    argv
}
