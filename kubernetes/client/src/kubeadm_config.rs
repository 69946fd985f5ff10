//! Reads the cluster's Kubernetes version and the tag of etcd's image from kubeadm-config. Can also
//! override this tag (`etcd.local.imageTag`) temporarily.
//!
//! During an override, an annotation stores the tag that the operator had set. The annotation and
//! the new tag are written in the same patch, so the operator's tag can always be restored.

use liftlock_agent_host::{EtcdPin, HostError, HostResult};
use liftlock_kubeadm::yaml;
use liftlock_proto::version::{KubernetesVersion, VersionError};
use serde_json::{Value, json};

/// While Liftlock overrides the tag of etcd's image, this annotation stores the tag that the
/// operator had set. The annotation's value is empty if the operator had set no tag.
const ORIGINAL_TAG_ANNOTATION: &str = "liftlock.dev/etcd-image-tag-before";

/// The tag with which Liftlock overrides it. An aborted run leaves both annotations behind. If the
/// configuration has another tag by then, that tag is the operator's.
const OWN_TAG_ANNOTATION: &str = "liftlock.dev/etcd-image-tag";

/// kubeadm's default image registry.
const REGISTRY: &str = "registry.k8s.io";

/// Reads `kubernetesVersion` from the `ConfigMap` kubeadm-config.
pub(super) fn version(map: &Value) -> HostResult<KubernetesVersion> {
    let configuration = configuration(map)?;
    let version = configuration.get("kubernetesVersion").and_then(Value::as_str).unwrap_or_default();
    version.parse().map_err(|error: VersionError| malformed(&error.to_string()))
}

/// Reads the tag and the registry of etcd's image from the `ConfigMap` kubeadm-config.
pub(super) fn etcd_pin(map: &Value) -> HostResult<EtcdPin> {
    let configuration = configuration(map)?;
    let text =
        |pointer| configuration.pointer(pointer).and_then(Value::as_str).filter(|text| !text.is_empty());
    let registry =
        text("/etcd/local/imageRepository").or_else(|| text("/imageRepository")).unwrap_or(REGISTRY);
    let named = text("/etcd/local/imageTag").unwrap_or_default().to_owned();
    let annotation = |name| map.pointer("/metadata/annotations")?.get(name)?.as_str();
    let is_own = annotation(OWN_TAG_ANNOTATION).is_none_or(|own| own == named);
    let before = annotation(ORIGINAL_TAG_ANNOTATION).filter(|_| is_own);
    let (image_tag, replaced_by) = match before {
        Some(before) => (before.to_owned(), Some(named)),
        None => (named, None),
    };
    Ok(EtcdPin { registry: registry.to_owned(), image_tag, replaced_by })
}

/// Returns the merge patch that sets the tag of etcd's image in kubeadm-config, or `None` if
/// nothing has to change. If `tag` is `None`, the patch restores the tag that the operator had
/// configured. The API server refuses the patch (409) if the `ConfigMap` was changed after the
/// agent read it.
pub(super) fn pin_etcd(map: &Value, tag: Option<&str>) -> HostResult<Option<Value>> {
    let pin = etcd_pin(map)?;
    if pin.replaced_by.as_deref() == tag {
        return Ok(None);
    }
    let mut configuration = configuration(map)?;
    let local = configuration.pointer_mut("/etcd/local").and_then(Value::as_object_mut);
    let local = local.ok_or_else(|| {
        malformed("the configuration has no `etcd.local` section, so kubeadm does not manage etcd")
    })?;
    match tag.unwrap_or(&pin.image_tag) {
        "" => drop(local.remove("imageTag")),
        tag => drop(local.insert("imageTag".to_owned(), json!(tag))),
    }
    let text = serde_saphyr::to_string(&configuration).map_err(|error| malformed(&error.to_string()))?;
    // Parse the new YAML text, to check that serialization has not changed any of the operator's
    // other settings.
    if serde_saphyr::from_str::<Value>(&text).ok().as_ref() != Some(&configuration) {
        return Err(malformed(
            "the agent cannot set etcd's image tag, because rewriting the YAML would change other settings",
        ));
    }
    Ok(Some(json!({
        "metadata": {
            "resourceVersion": map.pointer("/metadata/resourceVersion"),
            // In a merge patch, null removes a field.
            "annotations": {ORIGINAL_TAG_ANNOTATION: tag.map(|_| &pin.image_tag), OWN_TAG_ANNOTATION: tag},
        },
        "data": {"ClusterConfiguration": text},
    })))
}

fn configuration(map: &Value) -> HostResult<Value> {
    let text = map.pointer("/data/ClusterConfiguration").and_then(Value::as_str);
    let text = text.ok_or_else(|| malformed("the field `data.ClusterConfiguration` is missing"))?;
    yaml::read(text).map_err(|why| malformed(&why))
}

fn malformed(why: &str) -> HostError {
    let what = "cannot use the ClusterConfiguration in the ConfigMap kubeadm-config".to_owned();
    HostError::Malformed { what, why: why.to_owned() }
}

#[cfg(test)]
mod tests {
    use liftlock_testing::recorded;

    use super::*;

    /// Patches etcd's image tag in the `ConfigMap` to `tag`, as the API server would. Returns the
    /// patched `ConfigMap`.
    fn patched(map: &Value, tag: Option<&str>) -> Value {
        let patch = pin_etcd(map, tag).unwrap().unwrap();
        assert_eq!(patch["metadata"]["resourceVersion"], map["metadata"]["resourceVersion"]);
        let mut after = map.clone();
        after["data"]["ClusterConfiguration"] = patch["data"]["ClusterConfiguration"].clone();
        after["metadata"]["annotations"] = patch["metadata"]["annotations"].clone();
        after
    }

    #[test]
    fn pinning_the_etcd_image_tag_in_kubeadm_config_can_be_undone() {
        let map = serde_json::from_str(recorded!("api/configmap-kubeadm-config")).unwrap();
        let registry = "k8s.gcr.io".to_owned();
        let free = EtcdPin { registry, image_tag: String::new(), replaced_by: None };
        assert_eq!(etcd_pin(&map).unwrap(), free);
        assert_eq!(pin_etcd(&map, None).unwrap(), None);

        let pinned = patched(&map, Some("3.5.32-0"));
        let replaced_by = Some("3.5.32-0".to_owned());
        assert_eq!(etcd_pin(&pinned).unwrap(), EtcdPin { replaced_by, ..free.clone() });
        assert_eq!(pin_etcd(&pinned, Some("3.5.32-0")).unwrap(), None);

        let back = patched(&pinned, None);
        assert_eq!(etcd_pin(&back).unwrap(), free);
        assert_eq!(configuration(&back).unwrap(), configuration(&map).unwrap());
        assert_eq!(pin_etcd(&back, None).unwrap(), None);
    }

    /// When Liftlock removes its override from `kubeadm-config`, it restores the operator's tag for
    /// etcd's image. The image registry stays unchanged.
    // Invariant: ETCD-2
    #[test]
    fn custom_etcd_image_tag_is_restored_after_a_temporary_override() {
        let text = "etcd:\n  local:\n    dataDir: /data\n    imageRepository: mirror:5000/k8s\n    imageTag: 3.6.8-0\n\
                    kubernetesVersion: v1.33.7\nnetworking:\n  note: 'on'\n";
        let map = json!({"metadata": {"resourceVersion": "7"}, "data": {"ClusterConfiguration": text}});
        let pinned = patched(&map, Some("3.5.32-0"));
        let pin = etcd_pin(&pinned).unwrap();
        assert_eq!((pin.registry.as_str(), pin.image_tag.as_str()), ("mirror:5000/k8s", "3.6.8-0"));
        // After an interrupted plan, Liftlock may replace its own temporary image tag with another
        // one. The operator's original tag must still be restored.
        let again = patched(&pinned, Some("3.5.33-0"));
        assert_eq!(etcd_pin(&again).unwrap().image_tag, "3.6.8-0");
        assert_eq!(configuration(&patched(&again, None)).unwrap(), configuration(&map).unwrap());
    }

    #[test]
    fn tag_that_an_operator_sets_after_an_aborted_run_stays() {
        let map = serde_json::from_str(recorded!("api/configmap-kubeadm-config")).unwrap();
        let edited =
            patched(&map, Some("3.5.32-0")).to_string().replace("imageTag: 3.5.32", "imageTag: 3.5.40");
        let edited = serde_json::from_str(&edited).unwrap();
        assert_eq!(pin_etcd(&edited, None).unwrap(), None);
        let later = patched(&patched(&edited, Some("3.5.41-0")), None);
        assert_eq!(etcd_pin(&later).unwrap().image_tag, "3.5.40-0");
    }

    #[test]
    fn image_tag_cannot_be_set_for_an_external_etcd() {
        let text = "etcd:\n  external:\n    endpoints: []\n";
        let map = json!({"metadata": {}, "data": {"ClusterConfiguration": text}});
        assert!(pin_etcd(&map, Some("3.5.32-0")).unwrap_err().to_string().contains("etcd.local"));
    }
}
