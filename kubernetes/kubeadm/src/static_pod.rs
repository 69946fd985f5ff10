//! Reads the image, the flags and the mounts in a static pod's manifest.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{Files, HostError, HostResult, Layout};
use liftlock_proto::argv::RESTORE_MANIFESTS_DIR;
use liftlock_proto::image;
use serde::Deserialize;
use serde_json::Value;

use crate::{flags, yaml};

/// Whether the node has any manifest. The kubelet ignores hidden files, such as the `.kubelet-keep` of its
/// Debian package. Fails if the folder cannot be listed.
pub async fn any(files: &dyn Files, layout: &Layout) -> HostResult<bool> {
    Ok(files.list(&layout.manifests()).await?.iter().any(|name| !name.starts_with('.')))
}

/// The settings of a static pod's container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StaticPod {
    name: String,
    /// The image reference, such as `k8s.gcr.io/etcd:3.4.13-0`.
    pub image: String,
    /// The pod's `terminationGracePeriodSeconds`, if the manifest sets it.
    pub grace_seconds: Option<i64>,
    /// Whether the container has a `preStop` hook.
    pub has_pre_stop: bool,
    /// The program and its arguments.
    pub command: Vec<String>,
    env: Value,
    mounts: Value,
    volumes: Value,
}

#[derive(Clone, Deserialize)]
struct Manifest {
    spec: Spec,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    containers: Vec<Container>,
    #[serde(default)]
    volumes: Value,
    termination_grace_period_seconds: Option<i64>,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Container {
    name: String,
    #[serde(default)]
    image: String,
    #[serde(default)]
    command: Vec<String>,
    #[serde(default)]
    args: Vec<String>,
    #[serde(default)]
    env: Value,
    #[serde(default)]
    volume_mounts: Value,
    #[serde(default)]
    lifecycle: Value,
}

impl StaticPod {
    /// Reads the manifest of this node's static pod. During a restore of etcd, the manifest is
    /// moved to another folder, so this function also searches that folder. Returns `None` if the
    /// manifest does not exist.
    pub async fn read(files: &dyn Files, layout: &Layout, name: &str) -> HostResult<Option<Self>> {
        let file = format!("{name}.yaml");
        let found = match files.read(&layout.manifests().join(&file)).await? {
            None => files.read(&layout.at(RESTORE_MANIFESTS_DIR).join(&file)).await?,
            found => found,
        };
        found.map(|manifest| Self::parse(name, &manifest)).transpose()
    }

    /// Parses a static pod's manifest, such as `/etc/kubernetes/manifests/kube-apiserver.yaml`, and
    /// returns the container that is called `name`.
    pub fn parse(name: &str, manifest: &[u8]) -> Result<Self, HostError> {
        let path = path(name);
        let manifest: Manifest = yaml::parse(&path, manifest)?;
        let container = manifest.spec.containers.into_iter().find(|container| container.name == name);
        let container = container.ok_or_else(|| HostError::Malformed {
            what: format!("cannot use {path}"),
            why: format!("the manifest has no container named {name}"),
        })?;
        let command = container.command.into_iter().chain(container.args).collect();
        Ok(Self {
            name: name.to_owned(),
            image: container.image,
            grace_seconds: manifest.spec.termination_grace_period_seconds,
            has_pre_stop: container.lifecycle.get("preStop").is_some(),
            command,
            env: container.env,
            mounts: container.volume_mounts,
            volumes: manifest.spec.volumes,
        })
    }

    /// The value of `--flag=value` or `--flag value`. If the flag is given several times, returns
    /// the last value, which is also the value that the Kubernetes component uses.
    pub fn flag(&self, flag: &str) -> Option<&str> {
        self.flags().filter(|(name, _)| name == flag).filter_map(|(_, value)| value).last()
    }

    /// All flags of the container, each with its value if it has one. The names have no dashes.
    pub fn flags(&self) -> impl Iterator<Item = (String, Option<&str>)> {
        flags::parse(&self.command).map(|flag| (flag.name, flag.value))
    }

    /// The value of an environment variable that the manifest sets.
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.variables().filter(|(other, _)| *other == name).last().map(|(_, value)| value)
    }

    /// The environment variables whose values stand in the manifest.
    pub fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        let variables = self.env.as_array().into_iter().flatten();
        variables.filter_map(|variable| variable["name"].as_str().zip(variable["value"].as_str()))
    }

    /// Each path in the container that a `hostPath` volume provides, and its path on the host.
    pub fn host_mounts(&self) -> impl Iterator<Item = (&Utf8Path, Utf8PathBuf)> {
        self.mounts.as_array().into_iter().flatten().filter_map(|mount| {
            let inside = Utf8Path::new(mount["mountPath"].as_str()?);
            Some((inside, self.on_host(inside)?.components().collect()))
        })
    }

    /// Translates a path in the container to the path on the host. `None` if no `hostPath` volume
    /// provides the path.
    pub fn on_host(&self, path: &Utf8Path) -> Option<Utf8PathBuf> {
        let mounts = self.mounts.as_array()?.iter();
        let above =
            mounts.filter_map(|mount| Some((mount, path.strip_prefix(mount["mountPath"].as_str()?).ok()?)));
        // Mounts can be nested, and the innermost one hides the others.
        let (mount, below) = above.min_by_key(|(_, below)| below.components().count())?;
        let volume = self.volumes.as_array()?.iter().find(|volume| volume["name"] == mount["name"])?;
        let root = Utf8Path::new(volume.pointer("/hostPath/path")?.as_str()?);
        Some(root.join(mount["subPath"].as_str().unwrap_or_default()).join(below))
    }

    /// Returns the value of `flag`. kubeadm always writes this flag, so a missing flag is an error.
    pub fn required(&self, flag: &str) -> Result<&str, HostError> {
        self.flag(flag).ok_or_else(|| HostError::Malformed {
            what: format!("cannot use {}", path(&self.name)),
            why: format!(
                "the manifest has no --{flag} flag, which the agent needs. Hint: Add the flag to the \
                 container's command"
            ),
        })
    }
}

/// The path of a static pod's manifest on a real node.
pub fn path(name: &str) -> String {
    format!("/etc/kubernetes/manifests/{name}.yaml")
}

/// The `manifest` of the pod `name` with another tag of its image. Everything else stays, also comments.
/// Fails if the manifest is not that pod's.
pub fn with_tag(name: &str, manifest: &[u8], tag: &str) -> HostResult<String> {
    let image = StaticPod::parse(name, manifest)?.image;
    Ok(String::from_utf8_lossy(manifest).replace(&image, &image::with_tag(&image, tag)))
}

#[cfg(test)]
mod tests {
    use liftlock_testing::recorded;

    use super::*;

    const REAL: &str = recorded!("files/manifest-kube-apiserver");

    #[test]
    fn flags_of_a_real_manifest_are_parsed() {
        let pod = StaticPod::parse("kube-apiserver", REAL.as_bytes()).unwrap();
        assert_eq!(pod.flag("advertise-address"), Some("172.30.0.11"));
        assert_eq!(pod.flag("secure-port"), Some("6443"));
        assert_eq!(pod.flag("etcd-servers"), Some("https://127.0.0.1:2379"));
        assert_eq!(pod.flag("etcd"), None, "a flag does not match the beginning of another flag");
        assert!(pod.required("no-such-flag").is_err());
    }

    /// The test covers both forms of a flag: `--flag=value` and `--flag value`.
    #[test]
    fn last_value_of_a_repeated_flag_is_used() {
        let manifest = b"spec: {containers: [{name: x, command: [x, --a, '1', --b], args: [--a=2, --c]}]}";
        let pod = StaticPod::parse("x", manifest).unwrap();
        assert_eq!((pod.flag("a"), pod.flag("b"), pod.flag("c")), (Some("2"), None, None));
    }

    #[test]
    fn path_on_the_host_comes_from_the_innermost_mount() {
        let manifest =
            b"spec: {volumes: [{name: a, hostPath: {path: /a}}, {name: b, hostPath: {path: /b}}], \
                         containers: [{name: x, volumeMounts: [{name: a, mountPath: /d}, \
                         {name: b, mountPath: /d/wal/, subPath: s}]}]}";
        let pod = StaticPod::parse("x", manifest).unwrap();
        let found = ["/d", "/d/walk", "/d/wal/0", "/e"].map(|path| pod.on_host(path.into()));
        assert_eq!(found, [Some("/a".into()), Some("/a/walk".into()), Some("/b/s/0".into()), None]);
    }

    /// The error for a truncated manifest is a single line that starts with the path of the file.
    #[test]
    fn error_for_a_truncated_manifest_names_the_file() {
        let error = StaticPod::parse("kube-apiserver", &REAL.as_bytes()[..200]).unwrap_err().to_string();
        assert!(error.starts_with("cannot parse /etc/kubernetes/manifests/kube-apiserver.yaml. "), "{error}");
        assert_eq!(error.lines().count(), 1, "{error}");
    }

    proptest::proptest! {
        #[test]
        fn flag_is_found_regardless_of_which_flags_precede_it(
            before in proptest::collection::vec("--[a-z]{1,8}(=[a-z0-9:/.,]{0,12})?", 0..6),
            value in "[a-z0-9:/.,]{1,20}",
            apart in proptest::bool::ANY,
        ) {
            let mut args = before;
            if apart {
                args.extend(["--the-flag".to_owned(), value.clone()]);
            } else {
                args.push(format!("--the-flag={value}"));
            }
            let pod = serde_json::json!({"spec": {"containers": [{"name": "x", "command": args}]}}).to_string();
            let pod = StaticPod::parse("x", pod.as_bytes()).unwrap();
            proptest::prop_assert_eq!(pod.flag("the-flag"), Some(value.as_str()));
        }
    }
}
