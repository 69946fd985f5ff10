//! Finds changes in etcd's manifest. `kubeadm upgrade diff` does not compare this manifest.

use liftlock_agent_host::{Host, HostError, HostResult};
use liftlock_proto::image::{repository, tag};
use liftlock_proto::v1::{Edit, EditFate};
use liftlock_proto::version::KubernetesVersion;
use serde_json::Value;

use super::diff::Difference;
use super::{Compared, baseline, pod};
use crate::control_plane_folders::{ETCD_DATA, EtcdFolders};
use crate::flags;
use crate::kubeadm_config::ClusterConfiguration;
use crate::static_pod::StaticPod;

/// The path of etcd's manifest on a real node.
pub(super) const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";

/// etcd reads these flags only at its first start. `kubeadm join` gives them other values than
/// `kubeadm upgrade`.
const FIRST_START: [&str; 2] = ["initial-cluster", "initial-cluster-state"];

/// The operator's changes in etcd's manifest. None if kubeadm runs no etcd on this node.
pub(super) async fn find(
    host: &Host,
    kubeadm: KubernetesVersion,
    configuration: &ClusterConfiguration,
) -> HostResult<Compared> {
    let manifests = manifests(host, kubeadm).await?;
    Ok(manifests.map_or_default(|(made, found)| compare(&made, &found, configuration)))
}

/// The manifest that kubeadm writes, and the one on the node.
async fn manifests(host: &Host, kubeadm: KubernetesVersion) -> HostResult<Option<(Value, Value)>> {
    let Some(found) = pod(host, "etcd", MANIFEST).await? else { return Ok(None) };
    Ok(baseline::etcd(host, kubeadm).await?.map(|made| (made, found)))
}

fn compare(made: &Value, found: &Value, configuration: &ClusterConfiguration) -> Compared {
    let [ours, theirs] = [made, found].map(|manifest| image(manifest).unwrap_or_default());
    let mut compared = all_differences(made, found, configuration);
    compared.edits.retain(|edit| match edit.setting.as_str() {
        // A newer release of etcd is no edit: kubeadm never replaces it with an older one.
        "image" => repository(ours) != repository(theirs),
        // But then another kubeadm has written this manifest, which may not have had the flag.
        _ => tag(ours) == tag(theirs) || edit.fate() != EditFate::Lost || !edit.value.is_empty(),
    });
    compared
}

fn all_differences(made: &Value, found: &Value, configuration: &ClusterConfiguration) -> Compared {
    let [made, found] = [made, found].map(without_first_start);
    pod::compare("etcd", &made, &found, &configuration.arguments("etcd"))
}

fn image(manifest: &Value) -> Option<&str> {
    let containers = manifest.pointer("/spec/containers")?.as_array()?;
    containers.iter().find(|container| container["name"] == "etcd")?["image"].as_str()
}

fn without_first_start(manifest: &Value) -> Value {
    let mut manifest = manifest.clone();
    if let Some(etcd) = container(&mut manifest) {
        let command: Vec<String> = serde_json::from_value(etcd["command"].take()).unwrap_or_default();
        etcd["command"] = flags::without(&command, |flag| FIRST_START.contains(&flag.name.as_str())).into();
    }
    manifest
}

/// Says why kubeadm cannot upgrade this node's etcd in the folders that etcd uses now. `None` if it
/// can. `kubeadm` is the installed version. `patched` says whether it gets the patches for etcd's
/// manifest.
pub async fn etcd_folder_refusal(
    host: &Host,
    kubeadm: KubernetesVersion,
    patched: bool,
) -> HostResult<Option<String>> {
    let (made, found) = match manifests(host, kubeadm).await {
        Ok(Some(both)) => both,
        Ok(None) => return Ok(None),
        Err(error @ HostError::Command { .. }) => {
            return Ok(Some(format!(
                "it cannot write etcd's manifest from the ConfigMap kubeadm-config. Cause: {error}. Hint: Correct \
                 the ConfigMap"
            )));
        }
        Err(error) => return Err(error),
    };
    let configuration = ClusterConfiguration::read(host).await?;
    let (now, after) = (folders(&found)?, folders_after_upgrade(&made, &found, &configuration, patched)?);
    let configured = configuration.etcd_data_dir().unwrap_or(ETCD_DATA);
    let (problem, other_way) = if now != after {
        (format!("kubeadm would start it on {after}. Note: The cluster would lose data"), String::new())
    } else if now.data != configured && !host.files.exists(&host.layout.at(configured)).await? {
        let other_way = format!(". Hint: Or create {configured} as an empty folder");
        (format!("kubeadm would fail to copy {configured}, which does not exist"), other_way)
    } else {
        return Ok(None);
    };
    Ok(Some(format!(
        "etcd keeps its data in {now}, but {problem}. Hint: Name the folders that etcd uses in the ConfigMap \
         kubeadm-config (`etcd.local.dataDir` and `etcd.local.extraArgs`){other_way}"
    )))
}

fn folders(manifest: &Value) -> HostResult<EtcdFolders> {
    Ok(EtcdFolders::of(&StaticPod::parse("etcd", manifest.to_string().as_bytes())?))
}

fn folders_after_upgrade(
    made: &Value,
    found: &Value,
    configuration: &ClusterConfiguration,
    patched: bool,
) -> HostResult<EtcdFolders> {
    if !patched {
        return folders(made);
    }
    // Patches keep all volumes and mounts, but not all flags.
    let Compared { edits, .. } = all_differences(made, found, configuration);
    let lost = edits.iter().filter(|edit| edit.fate() == EditFate::Lost && edit.setting.starts_with("--"));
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
pub(super) async fn difference(host: &Host, kubeadm: KubernetesVersion) -> HostResult<Option<Difference>> {
    let Compared { edits, .. } = find(host, kubeadm, &ClusterConfiguration::read(host).await?).await?;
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

#[cfg(test)]
mod tests {
    use liftlock_model::{Shape, Twin};

    use super::*;
    use crate::edits::diff;

    const REAL: &str = include_str!("../../../../tests/fixtures/v1.36/files/manifest-etcd/stdout");

    fn yaml<T: serde::de::DeserializeOwned>(text: &str) -> T {
        serde_saphyr::from_str(text).unwrap()
    }

    fn edits(made: &str, found: &str) -> Vec<String> {
        let compared = compare(&yaml(made), &yaml(found), &ClusterConfiguration::default());
        compared.edits.into_iter().map(|edit| format!("{}={}", edit.setting, edit.value)).collect()
    }

    #[test]
    fn no_edit_is_found_between_the_real_manifest_and_the_one_that_kubeadm_renders() {
        let made = include_str!("../../../../tests/fixtures/v1.33/kubeadm/etcd-local/stdout");
        let found = include_str!("../../../../tests/fixtures/v1.33/files/manifest-etcd/stdout");
        assert_eq!(edits(made, found), [""; 0]);
        let joined = "- --initial-cluster-state\n    - existing\n    - --initial-cluster=cp0=https://a:2380,";
        assert_eq!(edits(made, &found.replace("- --initial-cluster=", joined)), [""; 0]);
    }

    #[test]
    fn edit_of_a_probe_or_of_an_address_is_kept() {
        let found = REAL
            .replace("failureThreshold: 8", "failureThreshold: 9")
            .replace("//127.0.0.1:2379", "//[::1]:2379");
        let Compared { edits, patches } =
            compare(&yaml(REAL), &yaml(&found), &ClusterConfiguration::default());
        let fates: Vec<_> = edits.iter().map(|edit| (edit.setting.as_str(), edit.fate())).collect();
        let kept = EditFate::Kept;
        assert_eq!(fates, [("--listen-client-urls", kept), ("livenessProbe.failureThreshold", kept)]);
        assert_eq!(patches.len(), 2);
    }

    #[test]
    fn missing_flag_is_an_edit_only_if_this_kubeadm_has_written_the_manifest() {
        let found = REAL.replace("    - --snapshot-count=10000\n", "");
        assert_eq!(edits(REAL, &found), ["--snapshot-count="]);
        assert_eq!(edits(REAL, &found.replace("/etcd:3.", "/etcd:4.")), [""; 0]);
        assert!(edits(REAL, &REAL.replace("/etcd:", "/own:"))[0].starts_with("image="));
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
    fn baseline_has_the_name_and_the_address_of_this_node() {
        let version = "v1.33.4".parse().unwrap();
        let twin = Twin::new(Shape { control_planes: 2, workers: 0, version, offered: version });
        let host = twin.host("cp2");
        let made = twin.drive(baseline::etcd(&host, version)).done().unwrap().unwrap().unwrap().to_string();
        let found =
            String::from_utf8(twin.world().machine("cp2").unwrap().manifest("etcd").unwrap().to_vec());
        let found = found.unwrap().replace("- --name=cp2", "- --name=cp2\n    - --quota-backend-bytes=8");
        assert_eq!(edits(&made, &found), ["--quota-backend-bytes=8"]);
    }

    // Invariant: ETCD-6
    #[test]
    fn folders_of_etcd_are_compared_with_kubeadm_config() {
        let found = |from: &str, to: &str| edits(REAL, &REAL.replace(from, to));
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
        assert_eq!(edits(&REAL.replace("/var/lib/etcd", "/x"), REAL)[0], "--data-dir=/var/lib/etcd");
    }

    // Invariant: ETCD-6
    #[test]
    fn folders_change_without_patches_or_if_kubeadm_config_overrides_them() {
        let stays = |made: &str, found: &str, configuration: &str| {
            let (made, found, configuration) = (yaml(made), yaml(found), yaml(configuration));
            let after = |patched| folders_after_upgrade(&made, &found, &configuration, patched).unwrap();
            [true, false].map(|patched| after(patched) == folders(&found).unwrap())
        };
        let moved = REAL.replace(" path: /var/lib/etcd", " path: /x");
        assert_eq!(stays(REAL, &moved, "{}"), [true, false]);
        assert_eq!(stays(&REAL.replace("/var/lib/etcd", "/x"), &moved, "{}"), [true, true]);
        assert_eq!(
            stays(REAL, &REAL.replace("--name=cp1", "--wal-dir=/var/lib/etcd/x"), "{}"),
            [true, false]
        );
        let by_variable = REAL
            .replace("    - --data-dir=/var/lib/etcd\n", "")
            .replace("    image: ", "    env: [{name: ETCD_DATA_DIR, value: /var/lib/etcd/x}]\n    image: ");
        assert_eq!(stays(&REAL.replace("/etcd:3.", "/etcd:4."), &by_variable, "{}"), [false, false]);
        for flag in ["data-dir", "wal-dir"] {
            let made = REAL.replace("--name=cp1", &format!("--name=cp1\n    - --{flag}=/x"));
            let configuration = format!("etcd: {{local: {{extraArgs: {{{flag}: /x}}}}}}");
            assert_eq!(stays(&made, REAL, &configuration), [false, false]);
        }
    }

    #[test]
    fn changed_memory_limit_of_etcd_is_reported() {
        let edited = REAL.replace("      requests:", "      limits: {memory: 8Gi}\n      requests:");
        assert_eq!(edits(REAL, &edited), ["resources.limits={\"memory\":\"8Gi\"}"]);
    }
}
