//! Recognises a file that has lost its end. The first half of a manifest is often valid YAML.

use liftlock_agent_node::yaml;
use serde_json::Value;

/// Whether `text` lacks the end that its `earlier` version had. kubeadm sorts its keys, so each of its
/// files ends in the same setting in every version.
pub(super) fn is_cut_short(text: &str, earlier: Option<&str>) -> bool {
    let lacks_newline = !text.ends_with('\n') && earlier.is_none_or(|earlier| earlier.ends_with('\n'));
    let [now, earlier] = [text, earlier.unwrap_or_default()].map(|text| yaml::read(text).unwrap_or_default());
    lacks_newline || !has_end_of(&now, &earlier)
}

fn has_end_of(now: &Value, earlier: &Value) -> bool {
    let ends = match earlier {
        Value::Object(fields) => {
            fields.iter().max_by_key(|(key, _)| *key).map(|(key, end)| (now.get(key), end))
        }
        Value::Array(items) => items.last().map(|end| (now.as_array().and_then(|items| items.last()), end)),
        _ => None,
    };
    ends.is_none_or(|(own, end)| own.is_some_and(|own| has_end_of(own, end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_short_wherever_it_was_cut() {
        let manifest = include_str!("../../../../tests/fixtures/real/files/manifest-kube-apiserver/stdout");
        let kubeconfig = "kind: Config\nusers:\n- name: a\n  user:\n    client-certificate-data: v1\n    client-key-data: v1\n";
        for earlier in [manifest, kubeconfig] {
            let new = earlier.replace("v1", "v2");
            assert!(!is_cut_short(&new, Some(earlier)));
            for end in (0..new.len()).filter(|end| end % 31 == 0 || new[..*end].ends_with('\n')) {
                assert!(is_cut_short(&new[..end], Some(earlier)), "{}", &new[..end]);
            }
        }
    }
}
