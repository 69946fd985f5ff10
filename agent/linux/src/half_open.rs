//! Notices that the handshakes of other machines with a detour do not complete.
//!
//! A network plug-in may mark the packets of transparent sockets, so that the kernel drops all but the
//! first. The node's own connections still work, so only those of other machines can show this.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The state `SYN_RECV` in the kernel's table of sockets.
const HALF_OPEN: &str = "03";

/// Returns when a handshake on the port of `server` has been pending for half a second. That is longer
/// than any round trip. Never returns if the kernel's table cannot be read.
pub(crate) async fn is_stuck(server: SocketAddr) {
    let table = if server.is_ipv4() { "/proc/self/net/tcp" } else { "/proc/self/net/tcp6" };
    let (mut seen_once, mut seen_twice) = (BTreeSet::new(), BTreeSet::new());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now = clients(&tokio::fs::read_to_string(table).await.unwrap_or_default(), server.port());
        if !now.is_disjoint(&seen_twice) {
            return;
        }
        seen_twice = &now & &seen_once;
        seen_once = now;
    }
}

/// The other machines' ends of the half-open connections to `port`, as the table writes them.
fn clients(table: &str, port: u16) -> BTreeSet<String> {
    let client = |row: &str| {
        let [_, own, other, HALF_OPEN] = row.split_whitespace().take(4).collect::<Vec<_>>()[..] else {
            return None;
        };
        let ((own_address, own_port), (other_address, _)) = own.split_once(':').zip(other.split_once(':'))?;
        (u16::from_str_radix(own_port, 16) == Ok(port) && own_address != other_address)
            .then(|| other.to_owned())
    };
    table.lines().filter_map(client).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel's table under Cilium's rules, after 10.99.0.2 has connected to 10.99.0.1:6443.
    const TABLE: &str = include_str!("../../../tests/fixtures/real/kernel/tcp-half-open/stdout");

    #[test]
    fn only_half_open_connections_of_other_machines_to_the_port_count() {
        let found = Vec::from_iter(clients(TABLE, 6443));
        assert!(matches!(&found[..], [client] if client.starts_with("0200630A:")), "{found:?}");
        assert_eq!(clients(TABLE, 2379), BTreeSet::new());
        assert_eq!(clients(&TABLE.replace("0200630A", "0100630A"), 6443), BTreeSet::new());
        assert_eq!(clients(&TABLE.replace(" 03 ", " 01 "), 6443), BTreeSet::new());
    }
}
