//! Finds the packages that dnf or zypper keeps at their version. Liftlock overrides a hold of apt, but no
//! such lock.

use std::collections::BTreeSet;

use liftlock_agent_host::Host;

/// Finds the package that a line of a file locks.
type Locked = fn(&str) -> Option<&str>;

const FILES: [(&str, Locked); 3] = [
    // dnf 4 writes `kubelet-0:1.33.4-150500.1.1.*`, and `!` before a version that it only excludes.
    ("/etc/dnf/plugins/versionlock.list", |line| {
        line.rsplitn(3, '-').nth(2).filter(|_| !line.starts_with(['#', '!']))
    }),
    ("/etc/dnf/versionlock.toml", |line| line.strip_prefix("name")?.split('"').nth(1)),
    ("/etc/zypp/locks", |line| line.strip_prefix("solvable_name:").map(str::trim)),
];

/// A file that cannot be read locks nothing here. The download then reports the lock.
pub(super) async fn locked_packages(host: &Host) -> Vec<String> {
    let mut names = BTreeSet::new();
    for (path, locked) in FILES {
        let text = host.files.read(&host.layout.at(path)).await.ok().flatten().unwrap_or_default();
        names.extend(
            String::from_utf8_lossy(&text).lines().map(str::trim).filter_map(locked).map(str::to_owned),
        );
    }
    // A whole system can be locked, and its names would fill the message.
    names
        .into_iter()
        .filter(|name| ["kube", "containerd", "cri-o"].iter().any(|part| name.contains(part)))
        .collect()
}

#[cfg(test)]
mod tests {
    use liftlock_model::{Shape, Twin};
    use liftlock_proto::version::KubernetesVersion;

    use super::*;

    #[test]
    fn locks_of_each_package_manager_are_found() {
        let version = KubernetesVersion::new(1, 33, 4);
        let twin = Twin::new(Shape { control_planes: 1, workers: 0, version, offered: version });
        let texts = [
            "# Added lock on a-b-c\r\ncontainerd.io-0:1.7.27-3.1.el9.*\r\n!kubeadm-0:1.33.0-1.*\nbash-0:5.1-9.*\n",
            "version = \"1.0\"\n[[packages]]\nname = \"cri-o\"\n[[packages.conditions]]\nkey = \"evr\"\n",
            "type: package\nmatch_type: glob\nsolvable_name: kubelet\n",
        ];
        for ((path, _), text) in FILES.into_iter().zip(texts) {
            twin.world().change("cp1", |machine| machine.disk.put(path, text, 0o644));
        }
        let host = twin.host("cp1");
        assert_eq!(twin.drive(locked_packages(&host)).done().unwrap(), ["containerd.io", "cri-o", "kubelet"]);
    }
}
