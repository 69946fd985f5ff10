//! The command lines that open and close the detour around a node's API server.

use std::net::{IpAddr, SocketAddr};

use super::{Argv, argv};

/// Removes Liftlock's table, whether or not it exists.
const WITHOUT_TABLE: &str = "add table inet liftlock-detour; delete table inet liftlock-detour";

/// Labels the packets that must reach the node's own server. The label is a traffic class, because
/// network plug-ins use the bits of the firewall mark.
const DIRECT: &str = "4c4c:1";

/// `nft`: hands the connections for the port of `own` to the transparent socket at `listener`.
/// `bound` is the only address on which the server listens, unless it listens on all.
///
/// `tproxy` changes no address, so the node's firewall still applies. It ignores connections that
/// are already open, and does nothing once the socket is closed. The rule follows the translation
/// of Service addresses, which has the priority -100.
pub fn nft_open_detour(own: SocketAddr, bound: Option<IpAddr>, listener: SocketAddr) -> Argv {
    let (address, port) = (own.ip(), own.port());
    let (ip, loopback) = if own.is_ipv4() { ("ip", "127.0.0.0/8") } else { ("ip6", "::1") };
    let served =
        bound.map_or_else(|| "fib daddr type local".to_owned(), |bound| format!("{ip} daddr {bound}"));
    let rules = [
        WITHOUT_TABLE,
        "table inet liftlock-detour {",
        "chain direct { type filter hook output priority -310;",
        &format!("tcp dport {port} {ip} daddr {address} meta skuid 0 meta priority set {DIRECT} accept; }}"),
        "chain detour { type filter hook prerouting priority 10;",
        &format!("meta priority {DIRECT} accept; {ip} daddr {loopback} accept"),
        &format!("tcp dport {port} {served} tproxy {ip} to {listener}; }}"),
        "}",
    ];
    argv(&["nft", &rules.join("\n")])
}

/// `nft`: removes the rules of [`nft_open_detour`].
pub fn nft_close_detour() -> Argv {
    argv(&["nft", WITHOUT_TABLE])
}

/// Runs the program `agent` as the process that passes connections on. It has no privileges, and a
/// scope of its own, so that a restart of the agent's service cuts no connection.
pub fn detour_process(agent: &str, servers: &[SocketAddr]) -> Argv {
    let about = "--description=Liftlock passes API clients to other control planes";
    let mut argv = argv(&["systemd-run", "--scope", "--collect", "--quiet", about]);
    argv.extend(["--uid=65534", "--gid=65534", agent, "detour"].map(str::to_owned));
    argv.extend(servers.iter().map(ToString::to_string));
    argv
}
