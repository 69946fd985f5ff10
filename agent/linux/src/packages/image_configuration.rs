//! Creates the configuration file for `kubeadm config images list`. The agent runs this command
//! with the new kubeadm, which is not installed yet.
//!
//! `kubeadm config images list --config` validates the whole configuration. The command refuses
//! fields that the new kubeadm no longer supports, such as a removed kubeadm feature gate.
//! (`kubeadm upgrade` only prints a warning for such fields.) To avoid this refusal, the agent
//! passes only the fields that select images.

use liftlock_agent_host::HostResult;
use liftlock_agent_node::kubeadm_config;
use liftlock_proto::version::KubernetesVersion;
use serde::{Deserialize, Serialize};

/// The fields of kubeadm's `ClusterConfiguration` that select images, in API version v1beta2 and
/// later. See `images.go` in kubeadm's source.
#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct ClusterConfiguration {
    api_version: String,
    kind: String,
    kubernetes_version: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    image_repository: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dns: Option<Image>,
    #[serde(skip_serializing_if = "Option::is_none")]
    proxy: Option<Image>,
    #[serde(skip_serializing_if = "Option::is_none")]
    etcd: Option<Etcd>,
}

#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Image {
    #[serde(skip_serializing_if = "Option::is_none")]
    disabled: Option<bool>,
    #[serde(rename = "imageRepository", skip_serializing_if = "Option::is_none")]
    repository: Option<String>,
    #[serde(rename = "imageTag", skip_serializing_if = "Option::is_none")]
    tag: Option<String>,
}

/// Leaves an external etcd out, so that kubeadm names an image with which its data can be rehearsed.
#[derive(Clone, Deserialize, Serialize)]
struct Etcd {
    #[serde(skip_serializing_if = "Option::is_none")]
    local: Option<Image>,
}

/// Builds the `ClusterConfiguration` for `kubeadm config images list`, as YAML. It contains
/// `version`, plus the image settings from `map`. `map` is the YAML of the `ConfigMap`
/// kubeadm-config.
pub(super) fn image_configuration(map: &str, version: KubernetesVersion) -> HostResult<String> {
    let configuration: ClusterConfiguration = kubeadm_config::parse(map)?;
    let raised = ClusterConfiguration { kubernetes_version: version.to_string(), ..configuration };
    serde_saphyr::to_string(&raised).map_err(|error| kubeadm_config::malformed(error.to_string()))
}

#[cfg(test)]
mod tests {
    use liftlock_testing::recorded;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    const TO: KubernetesVersion = KubernetesVersion::new(1, 33, 2);

    /// Takes a cluster's `ClusterConfiguration`. Returns the configuration that the agent would
    /// pass to `kubeadm config images list` for that cluster.
    fn given(configuration: &str) -> Value {
        let map = json!({"data": {"ClusterConfiguration": configuration}}).to_string();
        serde_saphyr::from_str(&image_configuration(&map, TO).unwrap()).unwrap()
    }

    #[test]
    fn kubeadm_gets_only_the_image_settings_when_it_lists_images() {
        let configuration = "apiServer: {extraArgs: [{name: v, value: '2'}]}\napiVersion: kubeadm.k8s.io/v1beta4\n\
                             controlPlaneEndpoint: lb:6443\ndns: {imageRepository: registry:5000/dns, imageTag: '1.10'}\n\
                             encryptionAlgorithm: RSA-2048\netcd:\n  local: {dataDir: /var/lib/etcd, imageTag: 3.5.26-0}\n\
                             featureGates: {EtcdLearnerMode: true}\nimageRepository: registry:5000/k8s\n\
                             kind: ClusterConfiguration\nkubernetesVersion: v1.32.1\nnetworking: {podSubnet: 10.0.0.0/8}\n\
                             proxy: {disabled: true}\n";
        let expected = json!({
            "apiVersion": "kubeadm.k8s.io/v1beta4",
            "kind": "ClusterConfiguration",
            "kubernetesVersion": "v1.33.2",
            "imageRepository": "registry:5000/k8s",
            "dns": {"imageRepository": "registry:5000/dns", "imageTag": "1.10"},
            "proxy": {"disabled": true},
            "etcd": {"local": {"imageTag": "3.5.26-0"}},
        });
        assert_eq!(given(configuration), expected);
    }

    #[test]
    fn image_configuration_omits_an_external_etcd() {
        let configuration = "apiVersion: kubeadm.k8s.io/v1beta3\nkind: ClusterConfiguration\nkubernetesVersion: v1.32.1\n\
                             dns: {}\netcd:\n  external:\n    caFile: /etc/ca.crt\n    endpoints: ['https://10.0.0.7:2379']\n";
        let given = given(configuration);
        assert_eq!(given["etcd"], json!({}));
        assert_eq!(given["dns"], json!({}));
    }

    #[test]
    fn image_configuration_is_built_from_the_kubeadm_config_of_a_real_cluster() {
        let recorded = recorded!("api/configmap-kubeadm-config");
        let given = image_configuration(recorded, TO).unwrap();
        assert!(given.lines().any(|line| line == "kubernetesVersion: v1.33.2"), "{given}");
        assert!(given.contains("ClusterConfiguration") && !given.contains("networking"), "{given}");
    }

    #[test]
    fn config_map_without_cluster_configuration_is_refused() {
        for map in ["", "data: {}", "data: {ClusterConfiguration: 'kind: x'}"] {
            let error = image_configuration(map, TO).unwrap_err().to_string();
            assert!(error.contains("kubeadm-config"), "{error}");
        }
    }

    proptest! {
        #[test]
        fn every_image_tag_is_written_as_a_yaml_string(tag in "[A-Za-z0-9_][A-Za-z0-9_.-]{0,12}") {
            let configuration = json!({
                "apiVersion": "kubeadm.k8s.io/v1beta4",
                "kind": "ClusterConfiguration",
                "kubernetesVersion": "v1.32.1",
                "dns": {"imageTag": tag},
            });
            prop_assert_eq!(&given(&configuration.to_string())["dns"]["imageTag"], &json!(tag));
        }

        // Invariant: PLAN-8
        #[test]
        fn invalid_kubeadm_config_never_causes_a_panic(text in ".{0,200}") {
            drop(image_configuration(&text, TO));
        }
    }
}
