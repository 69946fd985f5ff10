//! Masks the secrets in an operator's settings before they leave the node. Viewers can read the
//! plan and the history. The patches stay on the node, and have the real values.

use liftlock_proto::secrets::{MASK, is_secret, masked, without_random_words};
use serde_json::Value;

/// Masks the value of a setting such as `--v`, `env[HTTPS_PROXY]` or `livenessProbe.httpGet`.
pub(super) fn value(setting: &str, found: &Value) -> Value {
    match found {
        Value::String(found) => text(setting, found).into(),
        Value::Object(fields) => {
            let field = |(name, inner): (&String, &Value)| match name.as_str() {
                "name" => (name.clone(), inner.clone()),
                "value" => (name.clone(), value(setting, inner)),
                _ => (name.clone(), value(&format!("{setting}.{name}"), inner)),
            };
            fields.iter().map(field).collect()
        }
        Value::Array(items) => {
            let before = std::iter::once(&Value::Null).chain(items);
            let item = |(before, item): (&Value, &Value)| match (before.as_str(), item["name"].as_str()) {
                (Some(flag), _) if hides_next_word(flag) => MASK.into(),
                (_, Some(name)) => value(&format!("{setting}[{name}]"), item),
                _ => value(setting, item),
            };
            before.zip(items).map(item).collect()
        }
        other => other.clone(),
    }
}

fn hides_next_word(word: &str) -> bool {
    matches!(word, "-H" | "--header" | "-u" | "--user")
        || (word.starts_with('-') && !word.contains('=') && is_secret(word))
}

fn text(setting: &str, found: &str) -> String {
    let variable = setting.rsplit_once("env[").and_then(|(_, name)| name.split(']').next());
    let name = variable.unwrap_or_else(|| setting.rsplit('.').next().unwrap_or(setting));
    // Fields such as `topologyKey` and `secretName` only refer to something.
    let is_reference = variable.is_none() && matches!(name, "topologyKey" | "secretName" | "matchLabelKeys");
    let is_hidden = (is_secret(name) && !is_reference)
        || setting.contains("Header")
        || ["PASS", "PWD", "AUTH", "HEADERS"].iter().any(|end| name.ends_with(end));
    let is_duration = ["-ttl", "-expiration"].iter().any(|end| name.ends_with(end));
    if is_hidden && !is_duration && !matches!(found, "" | "true" | "false") {
        return MASK.to_owned();
    }
    match found.split_once('=') {
        Some((start, _)) if variable.is_some() || start.contains('?') => masked(found),
        None if variable.is_some() => without_random_words(found),
        Some((flag, found)) if flag.starts_with("--") => format!("{flag}={}", text(flag, found)),
        _ if ["command", "args", "httpGet.path"].iter().any(|end| setting.ends_with(end)) => masked(found),
        _ => found.to_owned(),
    }
}

/// Masks a line of `kubeadm upgrade diff`. The line does not show where in the manifest it stands,
/// so anything but a flag is masked as in a bug report, and a line without a name is masked whole.
pub(super) fn line(line: &str) -> String {
    let flag = line.split_once(" - --").and_then(|(indent, flag)| Some((indent, flag.split_once('=')?)));
    let Some((indent, (name, found))) = flag else {
        let has_name = line.contains(": ") || line.ends_with(':') || line.contains(" - --");
        return if has_name { masked(line) } else { format!("{} {MASK}", line.get(..1).unwrap_or_default()) };
    };
    without_passwords(&format!("{indent} - --{name}={}", text(&format!("--{name}"), found)))
}

/// Removes user names and passwords from URLs, because the plan and the history must not contain
/// them. The result looks like `http://…@proxy:3128`.
pub fn without_passwords(text: &str) -> String {
    let mut parts = text.split("://");
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for rest in parts {
        let end = rest.find(['/', ',', '"', ' ']).unwrap_or(rest.len());
        let at = rest.get(..end).and_then(|authority| authority.rfind('@'));
        masked.push_str("://");
        if at.is_some() {
            masked.push('…');
        }
        masked.push_str(rest.get(at.unwrap_or(0)..).unwrap_or_default());
    }
    masked
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secret_is_masked_wherever_it_stands() {
        let headers = json!([{"name": "Authorization", "value": "Bearer s3cret"}]);
        for (setting, found) in [
            ("livenessProbe.httpGet.httpHeaders", headers.clone()),
            ("readinessProbe", json!({"httpGet": {"httpHeaders": headers, "path": "/?token=s3cret"}})),
            ("livenessProbe.exec.command", json!(["curl", "-H", "X-Auth: s3cret"])),
            ("lifecycle.preStop", json!({"exec": {"command": ["sh", "-c", "x --password s3cret"]}})),
            ("env[AWS_SECRET_ACCESS_KEY]", json!("s3cret")),
            ("env[VAULT_TOKEN].value", json!("s3cret")),
            ("env[X]", json!("eyJs3cret")),
            ("env[DB_PASS]", json!("s3cret")),
            ("env[OPTS]", json!("--password=s3cret")),
            ("metadata.annotations.vault-token", json!("s3cret")),
            ("--url", json!("https://shop/?token=s3cret")),
            ("--oidc-client-secret", json!("s3cret")),
            ("args", json!(["--token=s3cret", "--password", "s3cret"])),
            ("spec.containers[kms]", json!({"name": "kms", "env": [{"name": "TOKEN", "value": "s3cret"}]})),
            ("staticPodURLHeader", json!({"X-Auth": ["s3cret"]})),
        ] {
            let shown = value(setting, &found).to_string();
            assert!(shown.contains(MASK) && !shown.contains("s3cret"), "{setting}: {shown}");
        }
        for found in [
            "-          value: s3cret",
            "-    - s3cret",
            "-    - --token=s3cret",
            "-    - --proxy=http://a:s3cret@b",
        ] {
            assert!(!line(found).contains("s3cret"), "{found}");
        }
    }

    #[test]
    fn ordinary_settings_stay_readable() {
        for (setting, found) in [
            ("--feature-gates", json!("ServiceAccountTokenJTI=true")),
            ("--enable-bootstrap-token-auth", json!("false")),
            ("--token-auth-file", json!("/etc/tokens.csv")),
            ("--requestheader-group-headers", json!("X-Group")),
            ("env[HTTPS_PROXY]", json!("http://proxy:3128")),
            ("affinity", json!({"topologyKey": "zone"})),
        ] {
            assert_eq!(value(setting, &found), found);
        }
    }
}
