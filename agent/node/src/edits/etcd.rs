//! Finds changes in etcd's manifest. `kubeadm upgrade diff` does not compare this manifest.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{Host, HostResult};
use liftlock_proto::v1::{Edit, EditFate};
use serde_json::{Value, json};

use super::diff::Difference;
use super::{Compared, pod};
use crate::control_plane_folders::{CERTIFICATES, ETCD_DATA, EtcdFolders};
use crate::flags::{self, Flag};
use crate::kubeadm_config::ClusterConfiguration;
use crate::static_pod::StaticPod;

/// The path of etcd's manifest on a real node.
pub(super) const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";

/// The etcd flags that kubeadm sets in at least one of its releases
/// (cmd/kubeadm/app/phases/etcd/local.go, `getEtcdCommand`). Each flag is paired with its value, or
/// with `None` if the value can differ between nodes. Flags that name paths are not listed here.
const FLAGS: [(&str, Option<&str>); 15] = [
    ("--advertise-client-urls", None),
    ("--client-cert-auth", Some("true")),
    ("--experimental-initial-corrupt-check", Some("true")),
    ("--experimental-watch-progress-notify-interval", Some("5s")),
    ("--feature-gates", Some("InitialCorruptCheck=true")),
    ("--initial-advertise-peer-urls", None),
    ("--initial-cluster", None),
    ("--initial-cluster-state", None),
    ("--listen-client-urls", None),
    ("--listen-metrics-urls", Some("http://127.0.0.1:2381")),
    ("--listen-peer-urls", None),
    ("--name", None),
    ("--peer-client-cert-auth", Some("true")),
    ("--snapshot-count", Some("10000")),
    ("--watch-progress-notify-interval", Some("5s")),
];

/// The address of etcd's metrics on a node with an IPv6 address.
const METRICS_V6: &str = "http://[::1]:2381";

/// The flags with which kubeadm names a file in the folder of etcd's certificates.
const CERTIFICATE_FLAGS: [(&str, &str); 6] = [
    ("--cert-file", "server.crt"),
    ("--key-file", "server.key"),
    ("--peer-cert-file", "peer.crt"),
    ("--peer-key-file", "peer.key"),
    ("--peer-trusted-ca-file", "ca.crt"),
    ("--trusted-ca-file", "ca.crt"),
];

/// The operator's changes in etcd's manifest.
pub(super) fn compare(found: &Value, configuration: &ClusterConfiguration) -> Compared {
    pod::compare("etcd", &generated(found, configuration), found, &configuration.arguments("etcd"))
}

/// Says why kubeadm cannot upgrade this node's etcd in the folders that etcd uses now. `None` if it
/// can. `patched` says whether kubeadm gets the patches for etcd's manifest.
pub async fn etcd_folder_refusal(host: &Host, patched: bool) -> HostResult<Option<String>> {
    let Some(found) = pod(host, "etcd", MANIFEST).await? else { return Ok(None) };
    let configuration = ClusterConfiguration::read(host).await?;
    let (now, after) = (folders(&found)?, folders_after_upgrade(&found, &configuration, patched)?);
    let configured = configuration.etcd_data_dir().unwrap_or(ETCD_DATA);
    let problem = if now != after {
        format!("kubeadm would start it on {after}. Note: The cluster would lose data")
    } else if now.data != configured && !host.files.exists(&host.layout.at(configured)).await? {
        format!(
            "kubeadm would fail to copy {configured}, which does not exist. Hint: Create {configured} as an \
             empty folder"
        )
    } else {
        return Ok(None);
    };
    Ok(Some(format!(
        "etcd keeps its data in {now}, but {problem}. Hint: Name the folders that etcd uses in the ConfigMap \
         kubeadm-config (`etcd.local.dataDir` and `etcd.local.extraArgs`)"
    )))
}

fn folders(manifest: &Value) -> HostResult<EtcdFolders> {
    Ok(EtcdFolders::of(&StaticPod::parse("etcd", manifest.to_string().as_bytes())?))
}

fn folders_after_upgrade(
    found: &Value,
    configuration: &ClusterConfiguration,
    patched: bool,
) -> HostResult<EtcdFolders> {
    if !patched {
        return folders(&generated(found, configuration));
    }
    // Patches keep all volumes and mounts, but not all flags.
    let lost = compare(found, configuration).edits.into_iter().filter(|edit| edit.fate() == EditFate::Lost);
    let mut after = found.clone();
    if let Some(command) = container(&mut after).and_then(|etcd| etcd["command"].as_array_mut()) {
        command.extend(lost.map(|edit| Value::from(format!("{}={}", edit.setting, edit.instead))));
    }
    folders(&after)
}

fn container(manifest: &mut Value) -> Option<&mut Value> {
    let containers = manifest.pointer_mut("/spec/containers")?.as_array_mut()?;
    containers.iter_mut().find(|container| container["name"] == "etcd")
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
/// the current manifest. No path is taken from it, because an edited path would then look like
/// kubeadm's own.
fn generated(found: &Value, configuration: &ClusterConfiguration) -> Value {
    let (configured, variables) = (configuration.arguments("etcd"), configuration.variables("etcd"));
    let data = configuration.etcd_data_dir().unwrap_or(ETCD_DATA);
    let certificates = format!("{}/etcd", configuration.certificates_dir().unwrap_or(CERTIFICATES));
    let volumes = [("etcd-certs", certificates.as_str()), ("etcd-data", data)];
    let mut made = found.clone();
    if let Some(spec) = made.get_mut("spec").and_then(Value::as_object_mut) {
        let volume =
            |(name, path)| json!({"name": name, "hostPath": {"path": path, "type": "DirectoryOrCreate"}});
        spec.insert("volumes".to_owned(), volumes.map(volume).into());
    }
    let Some(etcd) = container(&mut made) else { return made };
    etcd["volumeMounts"] = volumes.map(|(name, path)| json!({"name": name, "mountPath": path})).into();
    if let Some(etcd) = etcd.as_object_mut() {
        etcd.remove("args");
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
    let command: Vec<String> = serde_json::from_value(etcd["command"].take()).unwrap_or_default();
    let own = flags::parse(&command).filter_map(|Flag { name, value, .. }| {
        let (name, value) = (format!("--{name}"), value.unwrap_or("true"));
        if let Some((_, file)) = CERTIFICATE_FLAGS.iter().find(|(flag, _)| *flag == name) {
            let path: Utf8PathBuf = Utf8Path::new(&certificates).join(file).components().collect();
            return Some((name, path.into_string()));
        }
        let (_, always) = FLAGS.iter().find(|(flag, _)| *flag == name)?;
        Some((name, always.filter(|_| value != METRICS_V6).unwrap_or(value).to_owned()))
    });
    let own = own.chain([("--data-dir".to_owned(), data.to_owned())]);
    let kept = own.filter(|(name, _)| configured.iter().all(|(flag, _)| flag != name));
    let flags = kept.chain(configured.iter().cloned()).map(|(flag, value)| format!("{flag}={value}"));
    etcd["command"] = std::iter::once("etcd".to_owned()).chain(flags).collect();
    made
}

#[cfg(test)]
mod tests {
    use liftlock_model::{Shape, Twin};

    use super::*;
    use crate::edits::diff;
    use crate::kubeadm_config;

    const REAL: &str = include_str!("../../../../tests/fixtures/v1.36/files/manifest-etcd/stdout");

    fn edits(manifest: &str, etcd: &str) -> Vec<String> {
        let configuration = format!("etcd: {{local: {{{etcd}}}}}");
        let map = json!({"data": {"ClusterConfiguration": configuration}}).to_string();
        let configuration = kubeadm_config::parse(&map).unwrap();
        let compared = compare(&serde_saphyr::from_str(manifest).unwrap(), &configuration);
        compared.edits.into_iter().map(|edit| format!("{}={}", edit.setting, edit.value)).collect()
    }

    #[test]
    fn no_edit_is_found_in_an_unchanged_etcd_manifest() {
        let of_1_19 = include_str!("../../../../tests/fixtures/real/files/manifest-etcd/stdout");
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

    // Invariant: ETCD-6
    #[test]
    fn folders_change_without_patches_or_if_kubeadm_config_overrides_them() {
        let stays = |manifest: &str, configuration: &str| {
            let found: Value = serde_saphyr::from_str(manifest).unwrap();
            let configuration: ClusterConfiguration = serde_saphyr::from_str(configuration).unwrap();
            let after = |patched| folders_after_upgrade(&found, &configuration, patched).unwrap();
            [true, false].map(|patched| after(patched) == folders(&found).unwrap())
        };
        let moved = REAL.replace(" path: /var/lib/etcd", " path: /x");
        assert_eq!(stays(&moved, "{}"), [true, false]);
        assert_eq!(stays(&moved, "etcd: {local: {dataDir: /x}}"), [true, true]);
        assert_eq!(stays(&REAL.replace("--name=cp1", "--wal-dir=/var/lib/etcd/x"), "{}"), [true, false]);
        for flag in ["data-dir", "wal-dir"] {
            assert_eq!(
                stays(REAL, &format!("etcd: {{local: {{extraArgs: {{{flag}: /x}}}}}}")),
                [false, false]
            );
        }
    }

    #[test]
    fn changed_memory_limit_of_etcd_is_reported() {
        let edited = REAL.replace("      requests:", "      limits: {memory: 8Gi}\n      requests:");
        assert_eq!(edits(&edited, ""), ["resources.limits={\"memory\":\"8Gi\"}"]);
    }
}
