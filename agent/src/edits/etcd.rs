//! Finds changes in etcd's manifest. `kubeadm upgrade diff` does not compare this manifest.

use liftlock_proto::v1::Edit;
use serde_json::{Value, json};

use super::diff::Difference;
use super::{Compared, pod};
use crate::host::{Host, HostResult};
use crate::kubeadm_config::ClusterConfiguration;

/// The path of etcd's manifest on a real node.
pub(super) const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";

/// The etcd flags that kubeadm sets in at least one of its releases
/// (cmd/kubeadm/app/phases/etcd/local.go, `getEtcdCommand`). Each flag is paired with its value, or
/// with `None` if the value can differ between nodes.
const FLAGS: [(&str, Option<&str>); 22] = [
    ("--advertise-client-urls", None),
    ("--cert-file", None),
    ("--client-cert-auth", Some("true")),
    ("--data-dir", None),
    ("--experimental-initial-corrupt-check", Some("true")),
    ("--experimental-watch-progress-notify-interval", Some("5s")),
    ("--feature-gates", Some("InitialCorruptCheck=true")),
    ("--initial-advertise-peer-urls", None),
    ("--initial-cluster", None),
    ("--initial-cluster-state", None),
    ("--key-file", None),
    ("--listen-client-urls", None),
    ("--listen-metrics-urls", Some("http://127.0.0.1:2381")),
    ("--listen-peer-urls", None),
    ("--name", None),
    ("--peer-cert-file", None),
    ("--peer-client-cert-auth", Some("true")),
    ("--peer-key-file", None),
    ("--peer-trusted-ca-file", None),
    ("--snapshot-count", Some("10000")),
    ("--trusted-ca-file", None),
    ("--watch-progress-notify-interval", Some("5s")),
];

/// The address of etcd's metrics on a node with an IPv6 address.
const METRICS_V6: &str = "http://[::1]:2381";

/// The volumes that kubeadm defines in etcd's manifest.
const VOLUMES: [&str; 2] = ["etcd-certs", "etcd-data"];

/// The operator's changes in etcd's manifest.
pub(super) fn compare(found: &Value, configuration: &ClusterConfiguration) -> Compared {
    let configured = configuration.arguments("etcd");
    pod::compare("etcd", &generated(found, &configured, &configuration.variables("etcd")), found, &configured)
}

/// The changes that the operator has made to etcd's manifest, in the format of `kubeadm upgrade
/// diff`. `None` if there are no changes.
pub(super) async fn difference(host: &Host) -> HostResult<Option<Difference>> {
    let Some(found) = pod(host, "etcd", MANIFEST).await? else { return Ok(None) };
    let Compared { edits, .. } = compare(&found, &ClusterConfiguration::read(host).await?);
    let line = |Edit { setting, value, instead, .. }: &Edit| {
        if value.is_empty() {
            format!("+    - {setting}={instead}")
        } else {
            format!("-    - {setting}={value}")
        }
    };
    let lines: Vec<String> = edits.iter().map(line).collect();
    let path = MANIFEST.to_owned();
    Ok((!lines.is_empty()).then(|| Difference { path, lines, ..Difference::default() }))
}

/// Returns etcd's manifest as kubeadm would write it, without the operator's changes. `found` is
/// the current manifest. `configured` and `variables` are the etcd flags and environment variables
/// from kubeadm-config.
fn generated(found: &Value, configured: &[(String, String)], variables: &[&str]) -> Value {
    let mut made = found.clone();
    let is_ours = |item: &Value| VOLUMES.iter().any(|name| item["name"] == *name);
    if let Some(volumes) = made.pointer_mut("/spec/volumes").and_then(Value::as_array_mut) {
        volumes.retain(is_ours);
    }
    let containers = made.pointer_mut("/spec/containers").and_then(Value::as_array_mut);
    let Some(etcd) = containers.into_iter().flatten().find(|container| container["name"] == "etcd") else {
        return made;
    };
    if let Some(mounts) = etcd.get_mut("volumeMounts").and_then(Value::as_array_mut) {
        mounts.retain(is_ours);
    }
    if let Some(resources) = etcd.get_mut("resources").filter(|resources| **resources != json!({})) {
        // Early releases of kubeadm add a request for 100Mi of ephemeral storage to etcd's
        // manifest. Do not mistake this request for an operator's edit.
        let asks_for_storage = resources.pointer("/requests/ephemeral-storage") == Some(&json!("100Mi"));
        *resources = if asks_for_storage {
            json!({"requests": {"cpu": "100m", "memory": "100Mi", "ephemeral-storage": "100Mi"}})
        } else {
            json!({"requests": {"cpu": "100m", "memory": "100Mi"}})
        };
    }
    if let Some(env) = etcd.get_mut("env").and_then(Value::as_array_mut) {
        env.retain(|variable| variables.iter().any(|name| variable["name"] == *name));
    }
    let args = etcd["command"].as_array().cloned().unwrap_or_default();
    let kept = args.iter().filter_map(Value::as_str).filter_map(|arg| {
        let (name, value) = arg.split_once('=').unwrap_or((arg, ""));
        if configured.iter().any(|(flag, _)| flag == name) {
            return None;
        }
        let (_, always) = FLAGS.iter().find(|(flag, _)| *flag == name)?;
        Some(match always {
            Some(always) if value != METRICS_V6 => format!("{name}={always}"),
            _ => arg.to_owned(),
        })
    });
    let given = configured.iter().map(|(flag, value)| format!("{flag}={value}"));
    etcd["command"] = std::iter::once("etcd".to_owned()).chain(kept).chain(given).collect();
    made
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edits::diff;
    use crate::kubeadm_config;
    use crate::twin::{Shape, Twin};

    const REAL: &str = include_str!("../../../tests/fixtures/v1.36/files/manifest-etcd/stdout");

    fn edits(manifest: &str, etcd: &str) -> Vec<String> {
        let configuration = format!("etcd: {{local: {{{etcd}}}}}");
        let map = json!({"data": {"ClusterConfiguration": configuration}}).to_string();
        let configuration = kubeadm_config::parse(&map).unwrap();
        let compared = compare(&serde_saphyr::from_str(manifest).unwrap(), &configuration);
        compared.edits.into_iter().map(|edit| format!("{}={}", edit.setting, edit.value)).collect()
    }

    #[test]
    fn no_edit_is_found_in_an_unchanged_etcd_manifest() {
        let of_1_19 = include_str!("../../../tests/fixtures/real/files/manifest-etcd/stdout");
        for manifest in [REAL, of_1_19] {
            assert_eq!(edits(manifest, ""), [""; 0]);
        }
    }

    /// With kubeadm 1.24, Liftlock does not generate patches to preserve an operator's edits. But
    /// Liftlock must still report an edit of etcd's manifest.
    #[test]
    fn manual_edit_of_the_etcd_manifest_is_reported_with_kubeadm_1_24() {
        let version = "v1.24.9".parse().unwrap();
        let twin = Twin::new(Shape { control_planes: 1, workers: 0, version, offered: version });
        let found = || {
            let host = twin.host("cp1");
            twin.drive(diff::find(&host, version)).done().unwrap().unwrap()
        };
        assert_eq!(found(), []);
        twin.world().change("cp1", |machine| {
            let manifest = String::from_utf8(machine.manifest("etcd").unwrap().to_vec()).unwrap();
            let (name, quota) = ("    - --name=cp1\n", "    - --quota-backend-bytes=8589934592\n");
            machine.disk.put(MANIFEST, manifest.replace(name, &format!("{name}{quota}")), 0o600);
        });
        assert_eq!(found()[0].lines, ["-    - --quota-backend-bytes=8589934592"]);
    }

    #[test]
    fn etcd_flag_does_not_count_as_a_manual_edit_if_kubeadm_config_sets_it() {
        let metrics = "http://127.0.0.1:2381,http://10.0.0.1:2381";
        let edited = REAL
            .replace("http://127.0.0.1:2381", metrics)
            .replace("    - --name=cp1", "    - --name=cp1\n    - --quota-backend-bytes=8589934592");
        assert_eq!(
            edits(&edited, ""),
            [format!("--listen-metrics-urls={metrics}"), "--quota-backend-bytes=8589934592".to_owned()]
        );
        let configured = "extraArgs: [{name: quota-backend-bytes, value: '8589934592'}]";
        assert_eq!(edits(&edited, configured), [format!("--listen-metrics-urls={metrics}")]);
    }

    // Invariant: ETCD-6
    #[test]
    fn folders_of_etcd_are_compared_with_kubeadm_config() {
        let found = |from: &str, to: &str| edits(&REAL.replace(from, to), "");
        assert_eq!(found(" path: /var/lib/etcd", " path: /x"), ["spec.volumes[etcd-data].hostPath.path=/x"]);
        assert_eq!(
            found(" path: /etc/kubernetes/pki/etcd", " path: /x"),
            ["spec.volumes[etcd-certs].hostPath.path=/x"]
        );
        assert_eq!(found("/etc/kubernetes/pki/etcd/server.crt", "/x"), ["--cert-file=/x"]);
        let mount = "- mountPath: /var/lib/etcd";
        assert_eq!(
            found(mount, &format!("{mount}\n      subPath: x")),
            ["volumeMounts[/var/lib/etcd].subPath=x"]
        );
        for flag in ["--data-dir=/x", "--data-dir\n    - /x", "-data-dir=/x"] {
            assert_eq!(found("--data-dir=/var/lib/etcd", flag), ["--data-dir=/x"]);
        }
        assert_eq!(
            found("    image: ", "    args: [--wal-dir=/x]\n    image: "),
            ["args=[\"--wal-dir=/x\"]"]
        );
        assert_eq!(edits(&REAL.replace("/var/lib/etcd", "/x"), "dataDir: /x"), [""; 0]);
        assert_eq!(edits(REAL, "dataDir: /x")[0], "--data-dir=/var/lib/etcd");
    }

    #[test]
    fn changed_memory_limit_of_etcd_is_reported() {
        let edited = REAL.replace("      requests:", "      limits: {memory: 8Gi}\n      requests:");
        assert_eq!(edits(&edited, ""), ["resources.limits={\"memory\":\"8Gi\"}"]);
    }
}
