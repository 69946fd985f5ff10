//! Finds etcd's client URLs in the manifests.

use std::net::{IpAddr, SocketAddr};

use http::Uri;

use crate::static_pod::StaticPod;

/// The default URL of kubeadm's etcd on a node with an IPv4 address.
pub const DEFAULT_CLIENT_URL: &str = "https://127.0.0.1:2379";

/// The URL with which clients on the same node reach etcd. A loopback address is preferred. On a
/// node with an IPv6 address kubeadm's etcd listens on `[::1]` and not on `127.0.0.1`.
pub fn client_url(etcd: &StaticPod) -> String {
    let urls: Vec<&str> =
        etcd.flag("listen-client-urls").unwrap_or_default().split(',').map(str::trim).collect();
    let here = urls.iter().find(|url| host(url).is_some_and(|host| is_loopback(&host)));
    let first = || urls.iter().find_map(|url| reachable(url));
    here.map(|url| (*url).to_owned()).or_else(first).unwrap_or_else(|| DEFAULT_CLIENT_URL.to_owned())
}

/// The address in a URL such as `https://127.0.0.1:2379`; `None` if the URL has a host name.
pub fn address(url: &str) -> Option<SocketAddr> {
    url.trim().parse::<Uri>().ok()?.authority()?.as_str().parse().ok()
}

/// The URLs of the etcd members that an API server uses.
pub fn servers(api_server: &StaticPod) -> Vec<&str> {
    // `--etcd-servers` is a list, so a repeated flag adds to it.
    let lists = api_server.flags().filter(|(name, _)| name == "etcd-servers");
    lists.filter_map(|(_, urls)| urls).flat_map(|urls| urls.split(',')).collect()
}

/// The host in a URL. An IPv6 address is returned without brackets.
fn host(url: &str) -> Option<String> {
    let uri: Uri = url.trim().parse().ok()?;
    let host = uri.host()?;
    Some(host.trim_start_matches('[').trim_end_matches(']').to_owned())
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Turns a URL on which etcd listens into a URL that clients can use. Replaces a wildcard address
/// (`0.0.0.0` or `::`) with the loopback address. Returns `None` if the URL is invalid.
fn reachable(url: &str) -> Option<String> {
    let host = host(url)?;
    Some(match host.as_str() {
        "0.0.0.0" => url.replacen("0.0.0.0", "127.0.0.1", 1),
        "::" => url.replacen("[::]", "[::1]", 1),
        _ => url.to_owned(),
    })
}

/// Whether any etcd server in `servers` runs on the same node as the API server.
pub fn stacked(servers: &str, advertise_address: Option<&str>) -> bool {
    // Compare parsed addresses, because an IPv6 address can be written in several ways.
    let address = |host: &str| host.parse::<IpAddr>().ok();
    let own = advertise_address.and_then(address);
    servers
        .split(',')
        .filter_map(host)
        .any(|host| is_loopback(&host) || (own.is_some() && address(&host) == own))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(urls: &str) -> String {
        let manifest = format!("spec: {{containers: [{{name: etcd, command: [etcd, '{urls}']}}]}}");
        client_url(&StaticPod::parse("etcd", manifest.as_bytes()).unwrap())
    }

    #[test]
    fn etcd_client_url_is_taken_from_the_manifest() {
        for (urls, url) in [
            ("https://127.0.0.1:2379,https://10.0.0.1:2379", "https://127.0.0.1:2379"),
            ("https://[::1]:2379,https://[fd00::1]:2379", "https://[::1]:2379"),
            ("https://[fd00::1]:2379, https://[::1]:2379", "https://[::1]:2379"),
            ("https://10.0.0.1:2379", "https://10.0.0.1:2379"),
            ("https://0.0.0.0:2479", "https://127.0.0.1:2479"),
            ("https://[::]:2379", "https://[::1]:2379"),
        ] {
            assert_eq!(asked(&format!("--listen-client-urls={urls}")), url);
        }
        assert_eq!(asked("--name=cp1"), DEFAULT_CLIENT_URL);
    }

    /// An address is local if it is a loopback address, or the address that the API server
    /// advertises.
    #[test]
    fn etcd_counts_as_stacked_if_its_address_is_local() {
        for (servers, own, expected) in [
            ("https://127.0.0.1:2379", None, true),
            ("https://[::1]:2379", None, true),
            ("https://localhost:2379", None, true),
            ("https://10.0.0.1:2379,https://10.0.0.2:2379", Some("10.0.0.2"), true),
            ("https://[FD00:0::1]:2379", Some("fd00::1"), true),
            ("https://10.0.0.1:2379,https://10.0.0.2:2379", Some("10.0.0.3"), false),
            ("https://etcd.example:2379", Some("10.0.0.3"), false),
            ("", None, false),
        ] {
            assert_eq!(stacked(servers, own), expected, "{servers}");
        }
    }
}
