//! Reads the kernel's settings, modules and mounts.
#![expect(clippy::disallowed_methods, reason = "these files belong to the kernel, and there are thousands")]

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;

use camino::Utf8Path;
use liftlock_agent_host::probe::KernelState;

/// Without the right to write, a file is a counter. Without the right to read, it may be a secret.
const SETTING: u32 = 0o204;

/// A counter that root may write.
const LAST_PID: &str = "kernel.ns_last_pid";

/// Parts of the paths at which pods, containers, sessions and services have mounts of their own.
const PASSING: [&str; 8] = [
    "/pods/",
    "/plugins/",
    "/containerd/",
    "/containers/",
    "/netns/",
    "/run/user/",
    "/run/credentials/",
    "/run/crio/",
];

/// The state of the kernel whose /proc and /sys are below `root`.
pub(crate) fn read(root: &Utf8Path) -> KernelState {
    let text = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let mut state = KernelState::default();
    add_settings(root, &root.join("proc/sys"), "", &mut state.settings);
    state.settings.remove(LAST_PID);
    let modules = text("proc/modules");
    let names = modules.lines().filter_map(|line| line.split(' ').next());
    state.modules = names.map(|name| (name.to_owned(), "loaded".to_owned())).collect();
    // The agent's own mounts are those of its systemd unit.
    state.mounts = text("proc/1/mounts").lines().filter_map(mount).collect();
    state
}

/// `above` is the name of `folder`, with its final dot.
fn add_settings(root: &Utf8Path, folder: &Utf8Path, above: &str, settings: &mut BTreeMap<String, String>) {
    let is_per_interface = above.ends_with(".conf.") || above.ends_with(".neigh.");
    for entry in folder.read_dir_utf8().into_iter().flatten().flatten() {
        let (name, Ok(metadata)) = (entry.file_name(), entry.metadata()) else { continue };
        // Each pod has a virtual interface with a hundred settings.
        let is_lasting = || {
            ["all", "default"].contains(&name) || root.join(format!("sys/class/net/{name}/device")).exists()
        };
        if metadata.is_dir() {
            if !is_per_interface || is_lasting() {
                add_settings(root, entry.path(), &format!("{above}{name}."), settings);
            }
        } else if metadata.permissions().mode() & SETTING == SETTING
            && let Ok(value) = fs::read_to_string(entry.path())
        {
            settings.insert(format!("{above}{name}"), value.split_whitespace().collect::<Vec<_>>().join(" "));
        }
    }
}

fn mount(line: &str) -> Option<(String, String)> {
    let mut fields = line.split(' ').skip(1);
    let (folder, kind, mode) = (fields.next()?, fields.next()?, fields.next()?.split(',').next()?);
    let is_passing = kind == "nsfs" || PASSING.iter().any(|part| folder.contains(part));
    (!is_passing).then(|| (folder.to_owned(), format!("{kind} {mode}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_has_neither_secrets_nor_counters_nor_what_belongs_to_pods() {
        let folder = tempfile::tempdir().unwrap();
        let root = Utf8Path::from_path(folder.path()).unwrap();
        let mounts =
            "bpf /sys/fs/bpf bpf rw,nosuid 0 0\ntmpfs /var/lib/kubelet/pods/1/volumes/a tmpfs rw 0 0\n";
        for (path, content, mode) in [
            ("proc/sys/net/ipv4/ip_local_port_range", "1\t2\n", 0o644),
            ("proc/sys/net/ipv4/tcp_fastopen_key", "secret", 0o600),
            ("proc/sys/fs/file-nr", "7", 0o444),
            ("proc/sys/net/ipv4/conf/eth0/rp_filter", "2", 0o644),
            ("proc/sys/net/ipv4/conf/veth1/rp_filter", "2", 0o644),
            ("sys/class/net/eth0/device", "", 0o444),
            ("proc/modules", "br_netfilter 36864 0 - Live 0x0\n", 0o444),
            ("proc/1/mounts", mounts, 0o444),
        ] {
            let path = root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, content).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        }
        let expected = serde_json::json!({
            "settings": {"net.ipv4.conf.eth0.rp_filter": "2", "net.ipv4.ip_local_port_range": "1 2"},
            "modules": {"br_netfilter": "loaded"},
            "mounts": {"/sys/fs/bpf": "bpf rw"},
        });
        assert_eq!(serde_json::json!(read(root)), expected);
    }
}
