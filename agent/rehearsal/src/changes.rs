//! Compares a rendered file with the present one, in both directions.

use std::collections::{BTreeMap, BTreeSet};

use liftlock_agent_node::edits::{KEYS, display};
use liftlock_agent_node::flags;
use liftlock_proto::v1::SettingChange;
use serde_json::Value;

/// These differ from what kubeadm renders without anybody's edit. etcd reads the two flags only at
/// its first start, and the plan already shows an edited image.
const NEVER_LOST: [&str; 3] = ["--initial-cluster", "--initial-cluster-state", "image"];

/// At most this many changes of a file are reported, the losses first.
const MAX_CHANGES: usize = 100;

/// The settings that differ between `now` and `future`. `baseline` is what today's kubeadm renders
/// without patches: a setting that returns to it was an operator's.
pub(crate) fn between(now: &Value, future: &Value, baseline: Option<&Value>) -> Vec<SettingChange> {
    let (now, future, baseline) = (settings(now), settings(future), baseline.map(settings));
    let names: BTreeSet<&String> = now.keys().chain(future.keys()).collect();
    let change = |name: &String| {
        let shown = |value: Option<&Value>| value.map_or_default(|value| display(name, value));
        let returns = baseline.as_ref().is_some_and(|baseline| baseline.get(name) == future.get(name));
        SettingChange {
            setting: name.clone(),
            before: shown(now.get(name)),
            after: shown(future.get(name)),
            lost: returns && !NEVER_LOST.contains(&name.as_str()),
        }
    };
    let mut changes =
        names.into_iter().filter(|name| now.get(*name) != future.get(*name)).map(change).collect::<Vec<_>>();
    changes.sort_by_key(|change| !change.lost);
    changes.truncate(MAX_CHANGES);
    changes
}

/// Each setting of a manifest or a configuration, by a name such as `--v` or `volumes[logs].name`.
fn settings(file: &Value) -> BTreeMap<String, Value> {
    let mut found = BTreeMap::new();
    collect(file, "", &mut found);
    let own =
        format!("spec.containers[{}].", file.pointer("/metadata/name").and_then(Value::as_str).unwrap_or(""));
    let mut command: Vec<String> = Vec::new();
    for part in ["command", "args"] {
        let words = found
            .remove(&format!("{own}{part}"))
            .and_then(|words| serde_json::from_value::<Vec<_>>(words).ok());
        command.extend(words.unwrap_or_default());
    }
    let flags =
        flags::parse(&command).map(|flag| (format!("--{}", flag.name), flag.value.unwrap_or("true").into()));
    let short = |(name, value): (String, Value)| (name.strip_prefix(&own).unwrap_or(&name).to_owned(), value);
    found.into_iter().map(short).chain(flags).collect()
}

fn collect(value: &Value, name: &str, found: &mut BTreeMap<String, Value>) {
    let key = KEYS.iter().find(|(list, _)| name.rsplit('.').next() == Some(list)).map(|(_, key)| *key);
    match (value, key) {
        (Value::Object(fields), _) => {
            for (field, inner) in fields {
                collect(
                    inner,
                    &if name.is_empty() { field.clone() } else { format!("{name}.{field}") },
                    found,
                );
            }
        }
        (Value::Array(items), Some(key)) => {
            for item in items {
                let id = item[key].as_str().map_or_else(|| item[key].to_string(), str::to_owned);
                collect(item, &format!("{name}[{id}]"), found);
            }
        }
        // kubeadm leaves out what means the same as nothing.
        (Value::Null, _) => {}
        (Value::Array(items), None) if items.is_empty() => {}
        (Value::Bool(false), _) if name.starts_with("spec.") => {}
        _ if *value == "" || *value == "0s" || *value == 0 => {}
        _ => drop(found.insert(name.to_owned(), value.clone())),
    }
}

#[cfg(test)]
mod tests {
    use liftlock_agent_node::yaml;
    use serde_json::json;

    use super::*;

    fn real() -> Value {
        yaml::read(include_str!("../../../tests/fixtures/v1.36/files/manifest-etcd/stdout")).unwrap()
    }

    fn etcd(manifest: &mut Value) -> &mut Value {
        &mut manifest["spec"]["containers"][0]
    }

    fn found(now: &Value, future: &Value) -> Vec<String> {
        let text = |one: SettingChange| format!("{} {}>{} {}", one.setting, one.before, one.after, one.lost);
        between(now, future, Some(&real())).into_iter().map(text).collect()
    }

    // Invariant: REHEARSE-4
    #[test]
    fn setting_of_the_operator_is_lost_but_one_of_kubeadm_only_changes() {
        let (mut now, mut future) = (real(), real());
        etcd(&mut now)["livenessProbe"]["timeoutSeconds"] = json!(99);
        etcd(&mut now)["env"] = json!([{"name": "TOKEN", "value": "s3cret"}]);
        let command = etcd(&mut future)["command"].as_array_mut().unwrap();
        command.retain(|word| word != "--client-cert-auth=true");
        command.push(json!("--new"));
        let expected = [
            "env[TOKEN].name ***> true",
            "env[TOKEN].value ***> true",
            "livenessProbe.timeoutSeconds 99>15 true",
            "--client-cert-auth true> false",
            "--new >true false",
        ];
        assert_eq!(found(&now, &future), expected);
    }

    #[test]
    fn other_spelling_of_a_kept_setting_is_no_loss() {
        let (mut now, mut future) = (real(), real());
        etcd(&mut now)["command"].as_array_mut().unwrap().extend([json!("--snapshot-count"), json!("5")]);
        etcd(&mut now)["volumeMounts"][0]["readOnly"] = json!(false);
        etcd(&mut now)["volumeMounts"].as_array_mut().unwrap().reverse();
        etcd(&mut now)["resources"]["requests"]["cpu"] = json!("0.5");
        etcd(&mut future)["args"] = json!(["--snapshot-count=5"]);
        etcd(&mut future)["resources"]["requests"]["cpu"] = json!("500m");
        assert_eq!(found(&now, &future), ["resources.requests.cpu 0.5>500m false"]);
    }
}
