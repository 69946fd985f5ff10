//! The address of the coordinators' etcd.

use std::fmt;
use std::str::FromStr;

use serde::Deserialize;
use tonic::codegen::http::uri::Authority;

const DEFAULT_PORT: u16 = 2379;
const DEFAULT_PREFIX: &str = "liftlock";

/// The members of an etcd, and the prefix of one installation's keys:
/// `etcd://HOST[:PORT],…[/PREFIX]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct EtcdUrl {
    /// Each member's host and port. Never empty.
    pub(super) members: Vec<(String, u16)>,
    /// Has no slash, so that the keys of one installation are never inside those of another.
    pub(super) prefix: String,
}

/// The text is not the address of an etcd.
#[derive(Debug, thiserror::Error)]
#[error(
    "this is not the address of an etcd. Hint: Write it as etcd://HOST:PORT,HOST:PORT/PREFIX, such as \
     etcd://10.0.0.5,10.0.0.6,10.0.0.7. The prefix may have letters, digits and hyphens"
)]
pub struct EtcdUrlError;

impl FromStr for EtcdUrl {
    type Err = EtcdUrlError;

    fn from_str(text: &str) -> Result<Self, EtcdUrlError> {
        let rest = text.trim().strip_prefix("etcd://").ok_or(EtcdUrlError)?.trim_end_matches('/');
        let (members, prefix) = rest.split_once('/').unwrap_or((rest, DEFAULT_PREFIX));
        if !prefix.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '-') {
            return Err(EtcdUrlError);
        }
        let members = members.split(',').map(member).collect::<Option<_>>().ok_or(EtcdUrlError)?;
        Ok(Self { members, prefix: prefix.to_owned() })
    }
}

fn member(text: &str) -> Option<(String, u16)> {
    let parsed: Authority = text.trim().parse().ok()?;
    let host = parsed.host();
    let port = if parsed.as_str() == host { DEFAULT_PORT } else { parsed.port_u16()? };
    (!host.is_empty() && !text.contains('@')).then(|| (host.to_owned(), port))
}

impl TryFrom<String> for EtcdUrl {
    type Error = EtcdUrlError;

    fn try_from(text: String) -> Result<Self, EtcdUrlError> {
        text.parse()
    }
}

impl fmt::Display for EtcdUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let members: Vec<_> = self.members.iter().map(|(host, port)| format!("{host}:{port}")).collect();
        write!(f, "etcd://{}/{}", members.join(","), self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_address_gets_the_default_port_and_prefix() {
        let full = |text: &str| text.parse::<EtcdUrl>().unwrap().to_string();
        assert_eq!(full("etcd://a, b:1,[::1]/"), "etcd://a:2379,b:1,[::1]:2379/liftlock");
        assert_eq!(full("etcd://a/prod-1"), "etcd://a:2379/prod-1");
    }

    #[test]
    fn invalid_etcd_addresses_are_refused() {
        assert!("https://a".parse::<EtcdUrl>().is_err());
        for rest in ["", "a,", ":1", "a:", "a:99999", "me@a:1", "a/b/c", "a,etcd://b", "a?b"] {
            assert!(format!("etcd://{rest}").parse::<EtcdUrl>().is_err(), "{rest}");
        }
    }
}
