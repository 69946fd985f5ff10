//! Parses the DNS names and IP addresses that the user has configured for the coordinator's
//! machine.

use std::net::{IpAddr, Ipv6Addr};

use liftlock_proto::lists::list;
use liftlock_proto::name::NodeName;
use serde::{Deserialize, Deserializer};

/// The setting `names` in the configuration file: the DNS names and IP addresses at which agents
/// reach the coordinator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names(pub Vec<String>);

impl<'de> Deserialize<'de> for Names {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        list(value, "a list, such as [\"liftlock.example\"]").map(Self)
    }
}

/// Parses a DNS name or an IP address at which agents can reach the coordinator.
///
/// # Errors
///
/// Fails if `text` is not such a name or address. The error says what to write instead.
pub fn parse_name(text: &str) -> Result<String, String> {
    let name = bare(text).to_lowercase();
    if let Ok(address) = name.parse::<IpAddr>() {
        return if address.is_unspecified() {
            Err(format!(
                "{name} cannot be used, because it is a wildcard address. Hint: Give the address that the \
                 agents use to reach the coordinator"
            ))
        } else {
            Ok(address.to_string())
        };
    }
    // A text of only digits and dots cannot be a DNS name, because a DNS name never ends with a
    // number. So report the text as an invalid IP address.
    if !name.is_empty() && name.chars().all(|letter| letter.is_ascii_digit() || letter == '.') {
        return Err(format!(
            "\"{text}\" is not an IP address. Hint: Write four numbers from 0 to 255, such as 10.0.0.5"
        ));
    }
    // Check the DNS name with the parser for node names, because both have the same syntax.
    if name.parse::<NodeName>().is_ok() {
        return Ok(name);
    }
    Err(format!(
        "\"{text}\" is neither a DNS name nor an IP address. Hint: Write it without https:// and without a \
         port, such as liftlock.example"
    ))
}

/// Removes the brackets around an IPv6 address, or the trailing dot of a fully qualified DNS name.
pub fn bare(text: &str) -> &str {
    let text = text.trim();
    let in_brackets = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
    match in_brackets {
        Some(address) if address.parse::<Ipv6Addr>().is_ok() => address,
        _ => text.strip_suffix('.').unwrap_or(text),
    }
}

#[cfg(test)]
mod tests {
    use liftlock_testing::assert_fails;

    use super::*;

    #[test]
    fn coordinator_name_must_be_a_dns_name_or_an_ip_address() {
        for (typed, name) in [
            (" Liftlock.Example\n", "liftlock.example"),
            ("Lift.Example.", "lift.example"),
            ("10.0.0.5", "10.0.0.5"),
            ("fd00::5", "fd00::5"),
            ("[fd00::5]", "fd00::5"),
        ] {
            assert_eq!(parse_name(typed).as_deref(), Ok(name));
        }
        for typed in ["", ".", "https://lift.example", "lift.example:7443", "two names", "a..b", "[lift]"] {
            assert_fails(parse_name(typed), &["neither a DNS name nor an IP address"]);
        }
    }

    #[test]
    fn invalid_or_wildcard_ip_address_is_refused() {
        for typed in ["10.0.0.256", "10.0.0", "10.0.0.0.5"] {
            assert_fails(parse_name(typed), &[typed, "four numbers from 0 to 255"]);
        }
        for typed in ["0.0.0.0", "::", "[::]"] {
            assert_fails(parse_name(typed), &["wildcard address"]);
        }
    }
}
