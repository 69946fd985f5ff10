//! Network addresses: the coordinator's address as agents and operators write it
//! (`https://host:7443`), and the addresses on which servers listen.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use tonic::transport::Uri;

use crate::convert::as_text;

/// The default port of a coordinator.
pub const DEFAULT_PORT: u16 = 7443;

/// The URL of a coordinator, in the form `https://HOST:PORT`. Coordinators that stand in for each
/// other are written as a list with commas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CoordinatorUrl {
    host: String,
    port: u16,
    /// The hosts and ports after the first.
    others: Vec<(String, u16)>,
}

/// The text is not the address of a coordinator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "\"{text}\" is not a coordinator's address. Hint: Write it as https://HOST:PORT, such as \
     https://10.0.0.5:7443"
)]
pub struct CoordinatorUrlError {
    /// The text that is not a valid address.
    pub text: String,
}

impl CoordinatorUrl {
    /// The first host: a DNS name or an IP address. An IPv6 address is in brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The TCP port of the first host.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Each address of the list on its own. There is at least one.
    pub fn each(&self) -> impl Iterator<Item = Self> + use<> {
        let all = [(self.host.clone(), self.port)].into_iter().chain(self.others.clone());
        all.map(|(host, port)| Self { host, port, others: Vec::new() })
    }
}

impl FromStr for CoordinatorUrl {
    type Err = CoordinatorUrlError;

    fn from_str(text: &str) -> Result<Self, CoordinatorUrlError> {
        let error = || CoordinatorUrlError { text: text.to_owned() };
        let mut all = text.split(',').map(host_and_port);
        let (host, port) = all.next().flatten().ok_or_else(error)?;
        Ok(Self { host, port, others: all.collect::<Option<_>>().ok_or_else(error)? })
    }
}

fn host_and_port(url: &str) -> Option<(String, u16)> {
    let uri: Uri = url.trim().parse().ok()?;
    let (authority, host) = (uri.authority()?.as_str(), uri.host()?);
    let plain = uri.scheme_str() == Some("https")
        && matches!(uri.path(), "" | "/")
        && uri.query().is_none()
        && !authority.contains('@');
    // The default port applies only if the text has no port. An invalid port is an error.
    let port = if authority == host { DEFAULT_PORT } else { uri.port_u16()? };
    (plain && !host.is_empty()).then(|| (host.to_owned(), port))
}

impl fmt::Display for CoordinatorUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "https://{}:{}", self.host, self.port)?;
        self.others.iter().try_for_each(|(host, port)| write!(f, ",https://{host}:{port}"))
    }
}

as_text!(CoordinatorUrl);

/// The text is not an address on which a server can listen.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("\"{text}\" is not an IP address with a port. Hint: Write it as IP:PORT, such as 0.0.0.0:7444")]
pub struct ListenAddressError {
    /// The text that is not a valid address.
    pub text: String,
}

/// Parses a server's listen address: an IP address and a port.
///
/// # Errors
///
/// Fails if the text has no port, or has a DNS name instead of an IP address.
pub fn listen_address(text: &str) -> Result<SocketAddr, ListenAddressError> {
    text.trim().parse().map_err(|_| ListenAddressError { text: text.to_owned() })
}

/// Deserializes a setting that gives the IP address and the port on which a server listens.
///
/// # Errors
/// If the setting has a DNS name instead of the IP address, or no port.
pub fn listen_setting<'de, D: Deserializer<'de>>(value: D) -> Result<Option<SocketAddr>, D::Error> {
    listen_address(&String::deserialize(value)?).map(Some).map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn coordinator_address_without_a_port_gets_the_default_port() {
        assert_eq!(
            "https://lift.example".parse::<CoordinatorUrl>().unwrap().to_string(),
            "https://lift.example:7443"
        );
        assert_eq!(
            "https://[::1]:8000/\n".parse::<CoordinatorUrl>().unwrap().to_string(),
            "https://[::1]:8000"
        );
    }

    #[test]
    fn several_coordinators_are_separated_by_commas() {
        let url: CoordinatorUrl = "https://a, https://b:1".parse().unwrap();
        assert_eq!(url.to_string(), "https://a:7443,https://b:1");
        assert_eq!(url.each().map(String::from).collect::<Vec<_>>(), ["https://a:7443", "https://b:1"]);
    }

    #[test]
    fn listen_address_must_be_an_ip_address_with_a_port() {
        assert_eq!(listen_address("0.0.0.0:7444"), Ok(SocketAddr::from(([0, 0, 0, 0], 7444))));
        for text in ["localhost:7444", ":7444", "0.0.0.0", ""] {
            let error = listen_address(text).unwrap_err().to_string();
            assert!(error.contains("Write it as IP:PORT, such as 0.0.0.0:7444"), "{error}");
        }
    }

    #[test]
    fn invalid_coordinator_addresses_are_refused() {
        for text in [
            "",
            "lift.example",
            "http://lift.example",
            "https://",
            "https://a/b",
            "https://a?b",
            "https://me@a",
            "https://a:99999",
            "https://a:",
            "https://a,",
            "https://a,b",
            "lift.example:7443",
        ] {
            assert!(text.parse::<CoordinatorUrl>().is_err(), "{text:?} parsed");
        }
    }

    proptest! {
        #[test]
        fn parsing_a_coordinator_url_returns_its_host_and_port(host in "[a-z]{1,8}([.-][a-z0-9]{1,8}){0,3}|10[.]0[.]0[.][1-9]|\\[fd00::[1-9a-f]\\]", port: u16) {
            let url: CoordinatorUrl = format!(" https://{host}:{port}/\n").parse().unwrap();
            prop_assert_eq!((url.host(), url.port()), (host.as_str(), port));
        }

        #[test]
        fn coordinator_address_is_unchanged_after_formatting_and_parsing(text in "https?://[-a-c0-9.:@/?#%\\[\\]]{0,12}") {
            if let Ok(url) = text.parse::<CoordinatorUrl>() {
                prop_assert!(!url.host().contains(['@', '/', '?', '#']));
                prop_assert_eq!(url.to_string().parse(), Ok(url));
            }
        }
    }
}
