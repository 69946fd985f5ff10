//! Finds etcd's client URL in its manifest.

use std::net::IpAddr;

use http::Uri;

use crate::kube::static_pod::StaticPod;

/// The default URL of kubeadm's etcd on a node with an IPv4 address.
pub(super) const DEFAULT_CLIENT_URL: &str = "https://127.0.0.1:2379";

/// The URL with which clients on the same node reach etcd. A loopback address is preferred. On a
/// node with an IPv6 address kubeadm's etcd listens on `[::1]` and not on `127.0.0.1`.
pub(super) fn client_url(etcd: &StaticPod) -> String {
    let urls: Vec<&str> =
        etcd.flag("listen-client-urls").unwrap_or_default().split(',').map(str::trim).collect();
    let here = urls.iter().find(|url| host(url).is_some_and(|host| is_loopback(&host)));
    let first = || urls.iter().find_map(|url| reachable(url));
    here.map(|url| (*url).to_owned()).or_else(first).unwrap_or_else(|| DEFAULT_CLIENT_URL.to_owned())
}

/// The host in a URL. An IPv6 address is returned without brackets.
pub(super) fn host(url: &str) -> Option<String> {
    let uri: Uri = url.trim().parse().ok()?;
    let host = uri.host()?;
    Some(host.trim_start_matches('[').trim_end_matches(']').to_owned())
}

pub(super) fn is_loopback(host: &str) -> bool {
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
}
