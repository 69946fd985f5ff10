//! The add-on manifests that this node has for one Kubernetes version.

use std::collections::BTreeMap;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::objects::ObjectName;
use liftlock_agent_host::trees::{Kind, Survey};
use liftlock_agent_host::{Host, HostResult};
use liftlock_proto::version::KubernetesVersion;
use sha2::{Digest, Sha256};

use super::Addons;
use super::manifest::{self, Manifest};
use super::{crd, order};
use crate::file_trust::untrusted_reason;

/// The maximum total size of the add-on manifest files for one Kubernetes version, in bytes. The
/// size is limited because the agent keeps all objects from these files in memory.
const MAX_SET_BYTES: u64 = 8 << 20;
/// The maximum number of objects in the add-on manifests for one Kubernetes version. There are two
/// reasons for this limit. The names of all objects must fit into one `ConfigMap`. The list of
/// changes to the objects must fit into one gRPC message.
const MAX_OBJECTS: usize = 500;
/// The extensions of manifest files. Files with other extensions are ignored.
const ENDINGS: [&str; 3] = [".yaml", ".yml", ".json"];

/// The manifests of the add-ons for one Kubernetes version.
#[derive(Debug, Clone, PartialEq)]
pub struct Set {
    /// The folder's name, such as `v1.20.2`. A name such as `v1.20` covers all patch releases of
    /// that minor version.
    pub name: String,
    /// The SHA-256 of the add-ons, in lower-case hexadecimal. The hash covers the names and
    /// contents of the manifest files, and the setting `take-over`.
    pub digest: String,
    /// Whether these add-ons may also change fields that other field managers own.
    pub take_over: bool,
    /// The manifests in the order in which they are applied.
    pub manifests: Vec<Manifest>,
}

/// An add-on set, or an error message that says why the set cannot be applied and what to do.
pub type SetResult = Result<Set, String>;

impl Set {
    /// Reads the add-on manifests in the subfolder `name` of the add-on folder.
    pub async fn read(host: &Host, addons: &Addons, name: &str) -> HostResult<SetResult> {
        let folder = directory(host, addons).join(name);
        if let Some(why) = untrusted_reason(host.trees.as_ref(), &host.layout, &folder).await? {
            return Ok(Err(why));
        }
        let mut names = host.files.list(&folder).await?;
        names.retain(|name| ENDINGS.iter().any(|ending| name.ends_with(ending)));
        let mut room = MAX_SET_BYTES;
        let mut files = Vec::new();
        for name in names {
            match file(host, &folder.join(&name), &mut room).await? {
                Ok(text) => files.push((name, text)),
                Err(why) => return Ok(Err(why)),
            }
        }
        Ok(Self::of(&folder, &files, addons.take_over))
    }

    /// Reads the add-ons for a Kubernetes version. Prefers the add-on set for exactly this version,
    /// and falls back to the set for its minor version. Returns `None` if neither set exists.
    pub async fn of_version(
        host: &Host,
        addons: &Addons,
        version: KubernetesVersion,
    ) -> HostResult<Option<SetResult>> {
        let there = names(host, addons).await?;
        let wanted = [version.to_string(), version.minor_name()];
        match wanted.into_iter().find(|name| there.contains(name)) {
            Some(name) => Self::read(host, addons, &name).await.map(Some),
            None => Ok(None),
        }
    }

    /// Creates an add-on set from the files of a folder. `files` contains the name and the content
    /// of each file, sorted by name.
    fn of(folder: &Utf8Path, files: &[(String, String)], take_over: bool) -> SetResult {
        let mut digest = Sha256::new();
        // `take_over` changes how objects are applied, so it is part of the digest.
        digest.update([u8::from(take_over)]);
        let mut manifests: Vec<Manifest> = Vec::new();
        for (file, text) in files {
            for part in [file, text] {
                digest.update((part.len() as u64).to_le_bytes());
                digest.update(part);
            }
            manifests.extend(manifest::parse(file, text).map_err(|why| format!("{folder}/{why}"))?);
        }
        let mut seen = BTreeMap::new();
        for manifest in &manifests {
            if let Some(earlier) = seen.insert(&manifest.name, &manifest.file) {
                return Err(format!(
                    "the {} is defined both in {folder}/{earlier} and in {folder}/{}. Hint: Remove one of \
                     the two definitions",
                    manifest.name, manifest.file
                ));
            }
        }
        if manifests.is_empty() {
            return Err(format!(
                "the folder {folder} contains no Kubernetes objects. Note: Liftlock refuses an empty \
                 folder, because applying it would delete every add-on that Liftlock applied earlier. \
                 Hint: Put the manifests of the add-ons into this folder. Hint: Or remove the folder to \
                 leave the add-ons as they are"
            ));
        }
        if manifests.len() > MAX_OBJECTS {
            return Err(format!(
                "the folder {folder} contains {} objects, but only {MAX_OBJECTS} are allowed. Hint: Remove \
                 some of them",
                manifests.len()
            ));
        }
        manifests.sort_by_key(|manifest| order::rank(&manifest.name.kind));
        let name = folder.file_name().unwrap_or_default().to_owned();
        Ok(Self { name, digest: hex::encode(digest.finalize()), take_over, manifests })
    }

    /// The names of all objects in this set.
    pub fn names(&self) -> Vec<ObjectName> {
        self.manifests.iter().map(|manifest| manifest.name.clone()).collect()
    }

    /// Whether the add-on set contains the `CustomResourceDefinition` for `kind` in `api_version`.
    pub fn defines(&self, api_version: &str, kind: &str) -> bool {
        self.manifests.iter().any(|manifest| crd::defines(&manifest.object, api_version, kind))
    }

    /// Whether this set of add-ons creates the namespace `name`.
    pub fn makes_namespace(&self, name: &str) -> bool {
        self.manifests.iter().any(|manifest| manifest.name.kind == "Namespace" && manifest.name.name == name)
    }
}

/// The names of the add-on sets on this node. Each set is a folder that is named after a Kubernetes
/// version, such as `v1.20.2` or `v1.20`.
pub async fn names(host: &Host, addons: &Addons) -> HostResult<Vec<String>> {
    let mut names = host.files.list(&directory(host, addons)).await?;
    names.retain(|name| is_name(name));
    Ok(names)
}

fn directory(host: &Host, addons: &Addons) -> Utf8PathBuf {
    host.layout.at(addons.directory.as_str())
}

fn is_name(name: &str) -> bool {
    let of_minor = || format!("{name}.0").parse::<KubernetesVersion>();
    let version = name.parse::<KubernetesVersion>().map(|version| version.to_string());
    let minor = of_minor().map(KubernetesVersion::minor_name);
    [version, minor].into_iter().flatten().any(|read| read == name)
}

/// Reads a manifest file. `room` is the number of bytes that the add-on set may still use. The
/// function subtracts the file's size from `room`. It refuses a file that is larger than `room`, or
/// that users other than root can write to.
async fn file(host: &Host, path: &Utf8Path, room: &mut u64) -> HostResult<Result<String, String>> {
    if let Some(why) = untrusted_reason(host.trees.as_ref(), &host.layout, path).await? {
        return Ok(Err(why));
    }
    let Some(entry) = host.trees.survey(Survey::at(path)).await?.root else {
        return Ok(Err(format!("{path} no longer exists. Hint: Restore it, or make a new plan without it")));
    };
    if !matches!(entry.kind, Kind::File { .. }) {
        return Ok(Err(format!(
            "{path} has the extension of a manifest but is not a file. Hint: Rename it or move it away"
        )));
    }
    let Some(left) = room.checked_sub(entry.stamp.size) else {
        return Ok(Err(format!(
            "the add-on manifests for this Kubernetes version exceed the size limit of {} MiB. Note: The \
             limit was reached at {path}",
            MAX_SET_BYTES >> 20
        )));
    };
    *room = left;
    let bytes = host.files.read(path).await?.unwrap_or_default();
    Ok(String::from_utf8(bytes).map_err(|_| format!("{path} is not UTF-8 text. Hint: Save it as UTF-8")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a, namespace: x}\n";

    fn set(files: &[(&str, &str)], take_over: bool) -> SetResult {
        let files: Vec<(String, String)> =
            files.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect();
        Set::of("/addons/v1.20.2".into(), &files, take_over)
    }

    #[test]
    fn addon_folder_must_be_named_after_a_release_or_a_minor_version() {
        for name in ["v1.20.2", "v1.20"] {
            assert!(is_name(name), "{name}");
        }
        for name in ["1.20.2", "v1", "v1.20.2-old", "v1.020", "latest", ".v1.20", "v2.0"] {
            assert!(!is_name(name), "{name}");
        }
    }

    /// The digest of an add-on set depends on the files' names and contents, and on the setting
    /// `take-over`.
    #[test]
    fn addon_digest_changes_if_a_file_changes() {
        let digest = |files: &[(&str, &str)], take_over| set(files, take_over).unwrap().digest;
        let one = digest(&[("a.yaml", MAP)], false);
        assert_eq!(one, digest(&[("a.yaml", MAP)], false));
        let others = [
            digest(&[("b.yaml", MAP)], false),
            digest(&[("a.yaml", &MAP.replace("name: a", "name: b"))], false),
            digest(&[("a.yaml", MAP)], true),
            digest(&[("a.yaml", MAP), ("b.yaml", "# nothing\n")], false),
        ];
        assert!(others.iter().all(|other| *other != one), "{others:?}");
    }

    #[test]
    fn addon_folder_is_refused_if_it_has_no_objects_or_duplicate_objects() {
        let twice = set(&[("a.yaml", MAP), ("b.yaml", MAP)], false).unwrap_err();
        let expected =
            "ConfigMap x/a is defined both in /addons/v1.20.2/a.yaml and in /addons/v1.20.2/b.yaml";
        assert!(twice.contains(expected), "{twice}");
        let none = set(&[("a.yaml", "# nothing\n")], false).unwrap_err();
        assert!(none.starts_with("the folder /addons/v1.20.2 contains no Kubernetes objects"), "{none}");
        assert!(none.contains("would delete every add-on"), "{none}");
    }

    #[test]
    fn namespaces_and_crds_are_applied_first_and_webhooks_last() {
        let webhook = "ValidatingWebhookConfiguration";
        let kinds = [webhook, "Deployment", "Widget", "ConfigMap", "CustomResourceDefinition", "Namespace"];
        let objects = kinds.map(|kind| format!("apiVersion: v1\nkind: {kind}\nmetadata: {{name: a}}\n"));
        let sorted = set(&[("a.yaml", &objects.join("---\n"))], false).unwrap().manifests;
        let sorted: Vec<String> = sorted.into_iter().map(|one| one.name.kind).collect();
        let expected =
            ["Namespace", "CustomResourceDefinition", "ConfigMap", "Deployment", "Widget", webhook];
        assert_eq!(sorted, expected);
    }
}
