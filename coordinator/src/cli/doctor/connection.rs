//! Finds out why the coordinator does not answer. Checks the client's identity, the coordinator's
//! host name and the coordinator's port.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use liftlock_identity::clock::{Clock as _, SystemClock};
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::v1::{Check, CheckResult};
use liftlock_view::doctor::{CheckView, Component};
use liftlock_view::time::{format_timestamp, from_unix_ms};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use crate::cli::connect::{ConnectOptions, LoadedIdentity};
use crate::cli::error::CliError;
use crate::cli::error::NO_LEADER;

/// How long a name server or the coordinator's machine may take to answer.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(5);

/// `liftlock doctor` warns about a certificate that expires within this time: 5 days, in
/// milliseconds.
const EXPIRY_WARNING_MS: u64 = 5 * 24 * 3600 * 1000;

/// Checks the user's identity: the key and certificate that `liftlock` uses to connect to the
/// coordinator.
pub(super) fn identity(connect_options: &ConnectOptions) -> Check {
    const NAME: &str = "identity";
    if connect_options.ssh_key.is_some() {
        return Check::passed(NAME, "each command logs in with the SSH key that you have named");
    }
    let now_ms = SystemClock.unix_ms();
    let valid = |found: LoadedIdentity| {
        found.ensure_not_expired(now_ms).and_then(|()| Ok((found.expires_at_ms()?, found)))
    };
    match connect_options.find().and_then(valid) {
        Ok((end_ms, found)) => {
            let (folder, end) = (found.folder().display(), format_timestamp(from_unix_ms(end_ms)));
            if end_ms.saturating_sub(now_ms) > EXPIRY_WARNING_MS || connect_options.own_key_file().is_some() {
                return Check::passed(
                    NAME,
                    format!("your client certificate in {folder} is valid until {end}"),
                );
            }
            Check::warning(
                NAME,
                format!("your client certificate in {folder} expires at {end}"),
                "get a new token from an operator and run `liftlock login` again",
            )
        }
        Err(error) => Check::failed(NAME, error.to_string(), ""),
    }
}

/// Finds out why the connection to the coordinator failed with `error`. Checks the user's key and
/// certificate, and the coordinator's host name and port. If these checks find no cause, reports
/// `error` itself as a failed check.
pub(super) async fn explain(connect_options: &ConnectOptions, error: &CliError) -> Vec<CheckView> {
    let mut checks = vec![identity(connect_options)];
    let address = connect_options.coordinator.clone();
    let address = address.or_else(|| Some(connect_options.find().ok()?.coordinator().clone()));
    if let Some(address) = address {
        let each = join_all(address.each().map(|address| async move { reach(&address).await })).await;
        // The port of a standby is closed, so one open port is enough.
        let open =
            each.iter().find(|checks| checks.iter().all(|check| check.result() != CheckResult::Failed));
        checks.extend(open.cloned().unwrap_or_else(|| each.concat()));
        if open.is_none() && each.len() > 1 {
            checks.push(Check::failed("leader", "no coordinator has its port open", NO_LEADER));
        }
    }
    if checks.iter().all(|check| check.result() != CheckResult::Failed) {
        checks.push(Check::failed("connection", error.to_string(), ""));
    }
    checks.into_iter().map(|check| Component::Here.checked(check)).collect()
}

/// Checks whether the coordinator's host name resolves to an address, and whether the coordinator's
/// port is open at this address.
async fn reach(coordinator: &CoordinatorUrl) -> Vec<Check> {
    let host = coordinator.host().trim_matches(['[', ']']);
    let addresses: Vec<SocketAddr> =
        match timeout(NETWORK_TIMEOUT, lookup_host((host, coordinator.port()))).await {
            Ok(Ok(found)) => found.collect(),
            failed => {
                let why = match failed {
                    Ok(Err(error)) => error.to_string(),
                    _ => format!("no name server answered within {} s", NETWORK_TIMEOUT.as_secs()),
                };
                return vec![Check::failed(
                    "name",
                    format!("found no IP address for the coordinator's name {host}. Cause: {why}"),
                    format!("check `getent hosts {host}`, or give another address with --coordinator URL"),
                )];
            }
        };
    let mut checks = Vec::new();
    if host.parse::<IpAddr>().is_err() {
        checks.push(Check::passed("name", format!("the coordinator's name {host} has an IP address")));
    }
    checks.push(open_port(&addresses, coordinator).await);
    checks
}

/// Connects to the first address that accepts a TCP connection.
async fn open_port(addresses: &[SocketAddr], coordinator: &CoordinatorUrl) -> Check {
    const NAME: &str = "port";
    let mut is_refused = false;
    for address in addresses {
        match timeout(NETWORK_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(_)) => return Check::passed(NAME, format!("a program listens at {coordinator}")),
            Ok(Err(error)) => is_refused |= error.kind() == ErrorKind::ConnectionRefused,
            Err(_) => {}
        }
    }
    if is_refused {
        return Check::failed(
            NAME,
            format!("no program listens at {coordinator}"),
            "run `systemctl enable --now liftlock` on the coordinator's machine",
        );
    }
    Check::failed(
        NAME,
        format!("the coordinator's host at {coordinator} does not answer"),
        format!(
            "check that the machine is running, and that no firewall blocks its TCP port {}",
            coordinator.port()
        ),
    )
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use liftlock_identity::authority::Authority;
    use liftlock_view::doctor::State;
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    /// Runs the doctor's connection checks against `address`, where no coordinator answers. Returns
    /// the names of the checks that failed.
    async fn failures(folder: &Path, address: SocketAddr) -> Vec<String> {
        let connect_options = ConnectOptions {
            identity: Some(folder.to_owned()),
            coordinator: format!("https://{address}").parse().ok(),
            ..ConnectOptions::default()
        };
        let checks = explain(&connect_options, &CliError::Lost("it was cut".to_owned())).await;
        let failed = checks.into_iter().filter(|check| check.state == State::Failed);
        failed.map(|check| check.check).collect()
    }

    #[tokio::test]
    async fn doctor_finds_out_why_it_cannot_connect_to_the_coordinator() {
        let folder = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open = listener.local_addr().unwrap();
        assert_eq!(failures(folder.path(), open).await, ["identity"]);

        let authority = Authority::open(&folder.path().join("ca"), &SystemClock).unwrap();
        authority.local_operator(folder.path(), &SystemClock).unwrap();
        assert_eq!(failures(folder.path(), open).await, ["connection"]);
        // This socket reserves a port but does not listen on it.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        assert_eq!(failures(folder.path(), socket.local_addr().unwrap()).await, ["port"]);
    }
}
