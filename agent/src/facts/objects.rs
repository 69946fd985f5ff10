//! Reads the objects that a rollout's health checks name. The coordinator evaluates the checks.
//!
//! The coordinator must not get the cluster's secrets in this way. So the agent sends only an
//! object's name, labels and status, and the numbers and booleans of its spec.

use liftlock_agent_host::Host;
use liftlock_agent_host::objects::Resource;
use liftlock_agent_node::signing::Signing;
use liftlock_proto::v1::{FoundObjects, ObjectQuery};
use serde_json::{Value, json};

/// The most objects that one health check may select.
const MOST_OBJECTS: usize = 1000;

/// The most bytes that the objects of all health checks may take in the facts.
const MOST_BYTES: usize = 1 << 20;

pub(crate) async fn find(host: &Host, signing: &Signing, queries: Vec<ObjectQuery>) -> Vec<FoundObjects> {
    let (mut all, mut room) = (Vec::new(), MOST_BYTES);
    for query in queries {
        let (objects, unread) = match read(host, signing, &query, &mut room).await {
            Ok(objects) => (objects, String::new()),
            Err(why) => (Vec::new(), why),
        };
        all.push(FoundObjects { query: Some(query), unread, objects });
    }
    all
}

/// Where the objects of a query are, or why this agent cannot report them.
pub(crate) async fn resource(
    host: &Host,
    signing: &Signing,
    query: &ObjectQuery,
) -> Result<Resource, String> {
    let ObjectQuery { api_version, kind, .. } = query;
    query.validate()?;
    if !may_report(signing, query) {
        return Err(format!(
            "the control planes require signatures, so they do not report the status of the kind {kind}. \
             Hint: On each of them, add {kind:?} to `checked-kinds` under [signing] in \
             /etc/liftlock/agent.toml, and restart the agent"
        ));
    }
    liftlock_survey::resource(&host.into(), api_version, kind).await
}

async fn read(
    host: &Host,
    signing: &Signing,
    query: &ObjectQuery,
    room: &mut usize,
) -> Result<Vec<String>, String> {
    let resource = resource(host, signing, query).await?;
    let (mut objects, mut left) = (Vec::new(), Some(*room));
    let mut keep = |object: Value| {
        let kept = without_secrets(&object).to_string();
        left = left.and_then(|left| left.checked_sub(kept.len())).filter(|_| objects.len() < MOST_OBJECTS);
        objects.push(kept);
        left.is_some()
    };
    host.objects.scan(&path(&resource, query), &mut keep).await.map_err(|error| error.to_string())?;
    *room = left.ok_or_else(|| {
        format!("a check may select {MOST_OBJECTS} objects, and all checks together {MOST_BYTES} bytes")
    })?;
    Ok(objects)
}

/// A query has no signature, and the status of some custom resources holds tokens.
fn may_report(signing: &Signing, ObjectQuery { api_version, kind, .. }: &ObjectQuery) -> bool {
    // The group of a custom resource always contains a dot.
    signing.signers.is_none() || !api_version.contains('.') || signing.checked_kinds.contains(kind)
}

fn path(Resource { group, plural, namespaced }: &Resource, query: &ObjectQuery) -> String {
    let ObjectQuery { namespace, name, label_selector, .. } = query;
    let scope =
        if *namespaced && !namespace.is_empty() { format!("/namespaces/{namespace}") } else { String::new() };
    let fields = if name.is_empty() { String::new() } else { format!("metadata.name={name}") };
    let options = form_urlencoded::Serializer::new(String::new())
        .append_pair("labelSelector", label_selector)
        .append_pair("fieldSelector", &fields)
        .finish();
    format!("{group}{scope}/{plural}?{options}")
}

fn without_secrets(object: &Value) -> Value {
    let mut metadata = object["metadata"].as_object().cloned().unwrap_or_default();
    metadata.retain(|field, _| ObjectQuery::METADATA.contains(&field.as_str()));
    let status = object["status"].as_object().cloned().unwrap_or_default();
    json!({"metadata": metadata, "spec": without_texts(&object["spec"]), "status": status})
}

fn without_texts(value: &Value) -> Option<Value> {
    match value {
        Value::String(_) => None,
        Value::Array(items) => Some(items.iter().map(without_texts).collect()),
        Value::Object(fields) => {
            Some(fields.iter().filter_map(|(name, value)| Some((name, without_texts(value)?))).collect())
        }
        _ => Some(value.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Invariant: ACCESS-13
    #[test]
    fn node_that_requires_signatures_reports_only_the_custom_resources_that_it_lists() {
        let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAILM+rvN+ot98qgEN796jTiQfZfG1KaT0PtFDJ/XFSqti";
        let signed = serde_json::from_value(json!({"keys": [key], "checked-kinds": ["Kafka"]})).unwrap();
        for (api_version, kind, allowed) in
            [("apps/v1", "Deployment", true), ("a.io/v1", "Kafka", true), ("a.io/v1", "Token", false)]
        {
            let query = ObjectQuery {
                api_version: api_version.to_owned(),
                kind: kind.to_owned(),
                ..ObjectQuery::default()
            };
            assert_eq!(may_report(&signed, &query), allowed, "{kind}");
            assert!(may_report(&Signing::default(), &query));
        }
    }

    // Invariant: ACCESS-13
    #[test]
    fn data_annotations_and_the_texts_of_a_spec_stay_on_the_node() {
        let object = json!({
            "metadata": {"name": "a", "annotations": {"applied": "secret"}}, "data": {"key": "secret"},
            "spec": {"replicas": 2, "args": ["secret"], "env": [{"value": "secret"}]}, "status": {"phase": "Up"},
        });
        let spec = json!({"replicas": 2, "args": [null], "env": [{}]});
        assert_eq!(
            without_secrets(&object),
            json!({"metadata": {"name": "a"}, "spec": spec, "status": {"phase": "Up"}})
        );
    }
}
