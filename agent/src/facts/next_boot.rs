//! Compares the running system with the files from which the next boot will set it up. A file that
//! cannot be read counts as empty: the proof of the node finds what this misses.

use std::collections::BTreeMap;

use liftlock_agent_host::Host;

/// The switches without which most pod networks carry no traffic.
const SWITCHES: [&str; 4] = [
    "net.ipv4.ip_forward",
    "net.ipv6.conf.all.forwarding",
    "net.bridge.bridge-nf-call-iptables",
    "net.bridge.bridge-nf-call-ip6tables",
];

/// The module that has the switches `net.bridge.…`. It turns them on when it is loaded.
const BRIDGE_MODULE: &str = "br_netfilter";

/// The swap areas that /etc/fstab turns on.
pub(super) async fn swap(host: &Host) -> Vec<String> {
    let target = host.files.resolve(&host.layout.at("/etc/systemd/system/swap.target")).await;
    if target.is_ok_and(|target| target.ends_with("dev/null")) {
        return Vec::new();
    }
    let area = |line: &str| match line.split_whitespace().collect::<Vec<_>>().as_slice() {
        [area, _, "swap", rest @ ..]
            if !rest.first().is_some_and(|all| all.split(',').any(|one| one == "noauto")) =>
        {
            Some((*area).to_owned())
        }
        _ => None,
    };
    entries(&text(host, "/etc/fstab").await).filter_map(area).collect()
}

/// The [`SWITCHES`] that are on and the module that is loaded, unless a file does the same at the next boot.
pub(super) async fn lost(host: &Host) -> Vec<String> {
    let (settings, mut lost) = (configuration(host, "sysctl.d", "/etc/sysctl.conf").await, Vec::new());
    for switch in SWITCHES {
        let is_on = text(host, &format!("/proc/sys/{}", switch.replace('.', "/"))).await.trim() == "1";
        let assignments = entries(&settings).filter_map(|line| line.split_once('='));
        let configured = assignments
            .filter(|(name, _)| name.trim_matches([' ', '\t', '-']).replace('/', ".") == switch)
            .last();
        if is_on
            && !configured.map_or_else(|| switch.starts_with("net.bridge."), |(_, value)| value.trim() == "1")
        {
            lost.push(format!("{switch}=1"));
        }
    }
    let is_named = |list: &str| entries(list).any(|line| line.split(' ').next() == Some(BRIDGE_MODULE));
    if is_named(&text(host, "/proc/modules").await)
        && !is_named(&configuration(host, "modules-load.d", "/etc/modules").await)
    {
        lost.push(format!("the module {BRIDGE_MODULE}"));
    }
    lost
}

/// The files of one of systemd's folders in the order in which they count, and then the file `last`.
async fn configuration(host: &Host, folder: &str, last: &str) -> String {
    let mut files = BTreeMap::new();
    for above in ["/usr/lib", "/usr/local/lib", "/etc"] {
        for name in host.files.list(&host.layout.at(&format!("{above}/{folder}"))).await.unwrap_or_default() {
            if name.strip_suffix(".conf").is_some() {
                let content = text(host, &format!("{above}/{folder}/{name}")).await;
                files.insert(name, content);
            }
        }
    }
    files.into_values().chain([text(host, last).await]).collect::<Vec<_>>().join("\n")
}

fn entries(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']))
}

async fn text(host: &Host, path: &str) -> String {
    let content = host.files.read(&host.layout.at(path)).await.ok().flatten();
    String::from_utf8_lossy(&content.unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use liftlock_model::{Shape, Twin};

    use super::*;

    fn found(files: &[(&str, &str)]) -> Vec<String> {
        let version = "v1.32.3".parse().unwrap();
        let twin = Twin::new(Shape { control_planes: 1, workers: 1, version, offered: version });
        for (path, text) in files {
            twin.world().change("w1", |machine| machine.disk.put(*path, *text, 0o644));
        }
        let host = twin.host("w1");
        twin.drive(async { [swap(&host).await, lost(&host).await].concat() }).done().unwrap()
    }

    #[test]
    fn only_swap_that_starts_by_itself_counts() {
        let table = "#/old none swap sw\r\n/swap.img\tnone swap sw 0 0\r\n/spare none swap sw,noauto\n/a /swap ext4 rw\n";
        assert_eq!(found(&[("/etc/fstab", table)]), ["/swap.img"]);
    }

    #[test]
    fn what_was_set_by_hand_is_lost_unless_the_last_file_sets_it() {
        let mut files = vec![
            ("/proc/sys/net/ipv4/ip_forward", "1\n"),
            ("/proc/sys/net/bridge/bridge-nf-call-iptables", "1\n"),
            ("/proc/modules", "br_netfilter 36864 0 - Live 0x0\n"),
            ("/etc/sysctl.d/k8s.conf.bak", "net.ipv4.ip_forward = 1\n"),
        ];
        assert_eq!(found(&files), ["net.ipv4.ip_forward=1", "the module br_netfilter"]);
        files.extend([
            ("/etc/sysctl.d/k8s.conf", "net/ipv4/ip_forward = 1\n"),
            ("/etc/modules", "br_netfilter\n"),
        ]);
        assert_eq!(found(&files), [""; 0]);
        files.push(("/usr/lib/sysctl.d/zz-hardening.conf", "net.ipv4.ip_forward=0\n"));
        assert_eq!(found(&files), ["net.ipv4.ip_forward=1"]);
    }
}
