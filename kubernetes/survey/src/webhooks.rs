//! Finds admission webhooks whose pods all run on one node. Draining that node evicts all these
//! pods. The API server could then refuse every new pod, even the webhook's own.

use std::collections::BTreeMap;

use liftlock_agent_host::{HostError, HostResult};
use liftlock_kube::Selector;
use liftlock_proto::v1::LoneWebhook;
use serde::Deserialize;
use serde_json::Value;

use crate::Api;

/// The API paths of webhook configurations.
const CONFIGURATIONS: [&str; 2] = [
    "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations",
    "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
];

/// Finds admission webhooks that are a single point of failure: they run on only one node, and they
/// block new pods while they are down. Returns each webhook with the name of its node.
pub(crate) async fn single_node_webhooks(api: &Api) -> HostResult<Vec<LoneWebhook>> {
    let mut lone = Vec::new();
    for path in CONFIGURATIONS {
        let configurations = api.objects.list(path).await?;
        let webhooks = configurations.iter().flat_map(|configuration| items(&configuration["webhooks"]));
        for webhook in webhooks.filter(|webhook| guards_pods(webhook)) {
            lone.extend(only_node(api, webhook).await?);
        }
    }
    Ok(lone)
}

/// Whether the API server refuses new pods while this webhook is unavailable. Returns false for a
/// webhook with `matchConditions`, because these CEL expressions may make the API server skip the
/// webhook for some pods.
fn guards_pods(webhook: &Value) -> bool {
    let any_of = |list: &Value, wanted: &[&str]| {
        items(list).filter_map(Value::as_str).any(|item| wanted.contains(&item))
    };
    let is_for_new_pods = |rule: &Value| {
        any_of(&rule["operations"], &["CREATE", "*"])
            && any_of(&rule["apiGroups"], &["", "*"])
            && any_of(&rule["resources"], &["pods", "*", "*/*"])
    };
    webhook["failurePolicy"] != "Ignore"
        && items(&webhook["matchConditions"]).next().is_none()
        && items(&webhook["rules"]).any(is_for_new_pods)
}

/// Finds the node that runs all ready pods of a webhook. Returns `None` if there is no such node.
///
/// Also returns `None` if the webhook's selectors exclude its own pods. Such pods can be recreated
/// even while the webhook is down.
async fn only_node(api: &Api, webhook: &Value) -> HostResult<Option<LoneWebhook>> {
    let service = ["/clientConfig/service/namespace", "/clientConfig/service/name"];
    let [Some(namespace), Some(name)] = service.map(|path| text(webhook, path)) else { return Ok(None) };
    let selector = format!("labelSelector=kubernetes.io%2Fservice-name%3D{name}");
    let slices = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices?{selector}");
    let slices = api.objects.list(&slices).await?;
    let endpoints = slices.iter().flat_map(|slice| items(&slice["endpoints"]));
    let ready: Vec<&Value> = endpoints
        .filter(|endpoint| endpoint.pointer("/conditions/ready") != Some(&Value::Bool(false)))
        .collect();
    let Some((first, others)) = ready.split_first() else { return Ok(None) };
    let Some(node) = text(first, "/nodeName") else { return Ok(None) };
    if others.iter().any(|other| other["nodeName"] != node) {
        return Ok(None);
    }
    let pod = text(first, "/targetRef/name").unwrap_or_default();
    let named = |path: &str, name: &str| format!("{path}?fieldSelector=metadata.name%3D{name}");
    let own = api.objects.list(&named("/api/v1/namespaces", namespace)).await?;
    let pods = api.objects.list(&named(&format!("/api/v1/namespaces/{namespace}/pods"), pod)).await?;
    let judged = selects(&webhook["namespaceSelector"], &own)? && selects(&webhook["objectSelector"], &pods)?;
    Ok(judged.then(|| LoneWebhook {
        name: text(webhook, "/name").unwrap_or_default().to_owned(),
        service: format!("{namespace}/{name}"),
        node: node.to_owned(),
    }))
}

/// Whether a selector matches the labels of one of these objects. A missing selector matches all.
fn selects(selector: &Value, objects: &[Value]) -> HostResult<bool> {
    let selector = Option::<Selector>::deserialize(selector).map_err(|error| HostError::Malformed {
        what: "cannot parse the selector of a webhook".to_owned(),
        why: error.to_string(),
    })?;
    let selector = selector.unwrap_or_default();
    let matches = |object: &Value| {
        let labels = object.pointer("/metadata/labels").map(BTreeMap::deserialize);
        selector.selects(&labels.and_then(Result::ok).unwrap_or_default())
    };
    Ok(objects.iter().any(matches))
}

fn text<'a>(object: &'a Value, path: &str) -> Option<&'a str> {
    object.pointer(path)?.as_str()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use liftlock_model::{Shape, Twin};
    use serde_json::json;

    use super::*;

    /// If all pods of a webhook run on one node, a drain of this node makes the webhook
    /// unavailable.
    #[test]
    fn webhook_is_reported_if_all_its_pods_run_on_one_node() {
        let version = "v1.30.4".parse().unwrap();
        let twin = Twin::new(Shape { control_planes: 1, workers: 2, version, offered: version });
        let put = |path: &str, object: Value| twin.world().cluster.stored.put(path, Some("kubectl"), object);
        let labelled = |label: &str| json!({"metadata": {"labels": {"app": label}}});
        put("/api/v1/namespaces/guard", labelled("guard"));
        put("/api/v1/namespaces/guard/pods/guard-1", labelled("guard"));
        let run_on = |nodes: &[&str]| {
            let endpoint = |node: &&str| json!({"nodeName": node, "targetRef": {"name": "guard-1"}});
            let endpoints: Vec<Value> = nodes.iter().map(endpoint).collect();
            let path = "/apis/discovery.k8s.io/v1/namespaces/guard/endpointslices/guard-1";
            put(path, json!({"metadata": {}, "endpoints": endpoints}));
        };
        let judge = |app: &str| {
            let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "resources": ["pods"]});
            let webhook = json!({
                "name": "guard.example",
                "rules": [rule],
                "clientConfig": {"service": {"namespace": "guard", "name": "guard"}},
                "objectSelector": {"matchLabels": {"app": app}},
            });
            put(&format!("{}/guard", CONFIGURATIONS[1]), json!({"metadata": {}, "webhooks": [webhook]}));
        };
        let found = || {
            let api = Api::from(&twin.host("cp1"));
            let lone = twin.drive(single_node_webhooks(&api)).done().unwrap().unwrap();
            lone.into_iter().map(|webhook| webhook.node).collect::<Vec<_>>()
        };
        judge("guard");
        run_on(&["w1"]);
        assert_eq!(found(), ["w1"]);
        run_on(&["w1", "w2"]);
        assert_eq!(found(), [""; 0], "the pod on the other node admits new pods");
        run_on(&["w1", "w1"]);
        assert_eq!(found(), ["w1"]);
        judge("shop");
        assert_eq!(found(), [""; 0], "the webhook does not judge its own pods");
    }

    /// A webhook can block new pods only if it applies to pod creation, has the failure policy
    /// `Fail`, and has no match conditions.
    #[test]
    fn agent_recognises_which_admission_webhooks_can_block_pod_creation() {
        let webhook = |operation: &str, group: &str, resource: &str| {
            let rule = json!({"operations": [operation], "apiGroups": [group], "resources": [resource]});
            json!({"name": "v.example", "failurePolicy": "Fail", "rules": [rule]})
        };
        assert!(guards_pods(&webhook("CREATE", "", "pods")));
        assert!(guards_pods(&webhook("*", "*", "*/*")));
        assert!(!guards_pods(&webhook("CREATE", "apps", "*")));
        assert!(!guards_pods(&webhook("DELETE", "", "pods")));
        let mut ignored = webhook("CREATE", "", "pods");
        ignored["failurePolicy"] = json!("Ignore");
        assert!(!guards_pods(&ignored));
        let mut conditional = webhook("CREATE", "", "pods");
        conditional["matchConditions"] =
            json!([{"name": "own", "expression": "object.metadata.name != 'x'"}]);
        assert!(!guards_pods(&conditional));
    }
}
