//! Carries an operator's edits from one version of a file or an object to another: a three-way merge.
//!
//! In each function, the operator has changed `base` to `edited`, and the result is `other` with the
//! same changes. Where both differ from `base`, the operator's value counts.

use std::slice;

use liftlock_proto::image::{repository, tag, with_tag};
use serde_json::Value;

use crate::yaml;

/// Merges YAML setting by setting. Comments and layout stay if a merge of the lines means the same.
pub fn yaml(base: &str, edited: &str, other: &str) -> String {
    let [Ok(base_value), Ok(edited_value), Ok(other_value)] = [base, edited, other].map(yaml::read::<Value>)
    else {
        return edited.to_owned();
    };
    let merged = values(&base_value, &edited_value, &other_value);
    let [base, lines, other] = [base, edited, other].map(|text| text.lines().collect::<Vec<_>>());
    let text = lists(&base, &lines, &other, |line| *line, |_, line, _| *line).join("\n") + "\n";
    if yaml::documents(&text).is_ok_and(|meaning| meaning == slice::from_ref(&merged)) {
        return text;
    }
    // JSON is YAML too.
    serde_saphyr::to_string(&merged).unwrap_or_else(|_| merged.to_string())
}

/// Merges the flags in kubeadm-flags.env.
pub fn kubelet_flags(base: &str, edited: &str, other: &str) -> String {
    let [Some(base), Some(file), Some(other)] = [base, edited, other].map(FlagsFile::parse) else {
        return edited.to_owned();
    };
    file.with(&values(&base.flags, &file.flags, &other.flags))
}

/// kubeadm-flags.env as it is `now`, without the flags that are new or have another value since `before`.
/// `None` if it has no such flag.
pub fn without_new_kubelet_flags(before: &str, now: &str) -> Option<String> {
    let (before, file) = (items(Some(&FlagsFile::parse(before)?.flags)), FlagsFile::parse(now)?);
    let (old, new): (Vec<_>, Vec<_>) =
        items(Some(&file.flags)).into_iter().partition(|flag| before.contains(flag));
    (!new.is_empty()).then(|| file.with(&old.into()))
}

/// kubeadm-flags.env: the words of its variable, and the text around them.
struct FlagsFile<'a> {
    before: &'a str,
    flags: Value,
    after: &'a str,
}

impl<'a> FlagsFile<'a> {
    const START: &'static str = "KUBELET_KUBEADM_ARGS=\"";

    fn parse(text: &'a str) -> Option<Self> {
        let (before, rest) = text.rsplit_once(Self::START)?;
        let (flags, after) = rest.split_once('"')?;
        Some(Self { before, flags: flags.split_whitespace().collect(), after })
    }

    fn with(&self, flags: &Value) -> String {
        let flags: Vec<&str> = flags.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        format!("{}{}{}\"{}", self.before, Self::START, flags.join(" "), self.after)
    }
}

/// Merges JSON values. Items of lists are matched by their names.
pub fn values(base: &Value, edited: &Value, other: &Value) -> Value {
    field(Some(base), Some(edited), Some(other)).unwrap_or_default()
}

/// The image `edited` in the version of `earlier`. A rollback keeps an operator's registry, but to
/// keep their version would be no rollback.
pub fn image(edited: &str, earlier: &str) -> String {
    match tag(earlier) {
        version if version == tag(edited) => edited.to_owned(),
        Some(version) if repository(edited) != repository(earlier) => with_tag(edited, version),
        _ => earlier.to_owned(),
    }
}

fn field(base: Option<&Value>, edited: Option<&Value>, other: Option<&Value>) -> Option<Value> {
    match (edited, other) {
        _ if edited == base => other.cloned(),
        _ if other == base || other == edited => edited.cloned(),
        (Some(Value::Object(edited)), Some(Value::Object(other))) => {
            let names = edited.keys().chain(other.keys().filter(|name| !edited.contains_key(*name)));
            let merged = |name: &String| {
                field(base.and_then(|base| base.get(name)), edited.get(name), other.get(name))
            };
            Some(names.filter_map(|name| Some((name.clone(), merged(name)?))).collect())
        }
        (Some(Value::Array(_)), Some(Value::Array(_))) => {
            Some(lists(&items(base), &items(edited), &items(other), name_of, values).into())
        }
        _ => edited.cloned(),
    }
}

/// The items of a list, with `--flag value` as one item.
fn items(list: Option<&Value>) -> Vec<Value> {
    let mut items = Vec::new();
    for item in list.and_then(Value::as_array).into_iter().flatten() {
        match (items.last_mut(), item.as_str()) {
            (Some(Value::String(flag)), Some(value))
                if flag.starts_with("--")
                    && flag != "--"
                    && !flag.contains('=')
                    && !value.starts_with('-') =>
            {
                *flag = format!("{flag}={value}");
            }
            _ => items.push(item.clone()),
        }
    }
    items
}

fn name_of(item: &Value) -> Value {
    match item.as_str() {
        Some(flag) => flag.split('=').next().into(),
        None => item.get("mountPath").or_else(|| item.get("name")).unwrap_or(item).clone(),
    }
}

/// Merges lists in the order of `edited`. `both` merges an item that has changed on both sides.
fn lists<T: Clone + PartialEq, K: PartialEq>(
    base: &[T],
    edited: &[T],
    other: &[T],
    key: impl Fn(&T) -> K,
    both: impl Fn(&T, &T, &T) -> T,
) -> Vec<T> {
    // A key can occur several times, as a repeated flag does.
    let like = |list: &[T], item: &T| -> Vec<T> {
        list.iter().filter(|one| key(one) == key(item)).cloned().collect()
    };
    let mut merged = Vec::new();
    for item in edited {
        match (&*like(base, item), &*like(edited, item), &*like(other, item)) {
            ([base], [edited], [other]) => merged.push(both(base, edited, other)),
            (base, edited, other) if edited != base || other == base => merged.push(item.clone()),
            (.., other) if like(&merged, item).is_empty() => merged.extend_from_slice(other),
            _ => {}
        }
    }
    let mut at = 0;
    for item in other {
        if like(base, item).is_empty() && like(edited, item).is_empty() {
            merged.insert(at, item.clone());
        }
        at += merged.iter().skip(at).position(|one| key(one) == key(item)).map_or(0, |found| found + 1);
    }
    merged
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn edits_of_a_real_manifest_are_carried_over_with_their_comments() {
        let old = include_str!("../../../../tests/fixtures/real/files/manifest-kube-apiserver/stdout");
        let new = old.replace("v1.19.7", "v1.20.2").replace("--insecure-port=0", "--new=1");
        let edit = |text: &str| {
            text.replace("    - --allow-privileged=true\n", "    # for the audit\n    - --v=4\n")
                .replace("  volumes:\n", "  volumes:\n  - hostPath:\n      path: /enc\n    name: enc\n")
        };
        assert!(edit(&new).contains("--new=1") && edit(&new).contains("# for the audit"));
        assert_eq!(yaml(&new, &edit(&new), old), edit(old));
    }

    #[test]
    fn operator_wins_a_conflict() {
        assert_eq!(yaml("a: 1\nb: 1\n", "a: 2\nb: 1\n", "a: 0\nb: 0\n"), "a: 2\nb: 0\n");
        let merged =
            values(&json!(["x", "--v=4"]), &json!(["x", "--v=5"]), &json!(["x", "--v", "4", "--old"]));
        assert_eq!(merged, json!(["x", "--v=5", "--old"]));
    }

    #[test]
    fn kubelet_gets_its_earlier_flags_beside_the_new_ones() {
        let file = |flags: &str| format!("KUBELET_KUBEADM_ARGS=\"{flags}\"\n");
        assert_eq!(kubelet_flags(&file(""), &file("--v=4"), &file("--socket=a")), file("--socket=a --v=4"));
    }

    #[test]
    fn image_keeps_its_registry_but_not_its_version() {
        assert_eq!(image("mirror/etcd:2", "k8s/etcd:1"), "mirror/etcd:1");
        assert_eq!(image("k8s/etcd:2", "k8s/etcd:1@sha256:a"), "k8s/etcd:1@sha256:a");
    }

    proptest! {
        #[test]
        fn flag_has_the_operators_values_if_they_changed_it_and_the_other_values_if_not(
            lists in prop::array::uniform3(prop::collection::vec("--[abc]=[12]", 0..5)),
        ) {
            let [base, edited, other] = lists.map(Value::from);
            let merged = values(&base, &edited, &other);
            for flag in ["--a", "--b", "--c"] {
                let of = |list| items(Some(list)).into_iter().filter(|item| name_of(item) == flag).collect::<Vec<_>>();
                prop_assert_eq!(of(&merged), if of(&edited) == of(&base) { of(&other) } else { of(&edited) });
            }
        }
    }
}
