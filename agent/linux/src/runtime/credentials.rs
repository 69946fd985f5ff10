//! Finds the credentials with which the kubelet pulls an image. The container runtime does not know
//! them: the kubelet sends them with each request.

use std::collections::BTreeMap;
use std::time::Duration;

use camino::Utf8Path;
use liftlock_agent_host::{Files, HostError, HostResult, Layout};
use liftlock_agent_node::kubelet::Settings;
use liftlock_agent_node::yaml;
use liftlock_proto::cri::v1::AuthConfig;
use serde::Deserialize;
use serde_json::json;

use crate::system::programs::{PATH, Programs};

/// The kubelet's own time limit for a credential provider.
const LIMIT: Duration = Duration::from_mins(1);

/// Docker's `config.json`, or the answer of a credential provider.
#[derive(Deserialize)]
struct Keyring {
    #[serde(default, alias = "auth")]
    auths: BTreeMap<String, Login>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Login {
    username: String,
    password: String,
    /// Both of the above in Base64.
    auth: String,
}

#[derive(Clone, Deserialize)]
struct Providers {
    providers: Vec<Provider>,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Provider {
    name: String,
    api_version: String,
    match_images: Vec<String>,
    args: Option<Vec<String>>,
    env: Option<Vec<Variable>>,
}

#[derive(Clone, Deserialize)]
struct Variable {
    name: String,
    value: String,
}

/// The credentials for an image, from the kubelet's `config.json` and its credential providers.
/// No error contains a part of them.
pub(super) async fn find(
    layout: &Layout,
    files: &dyn Files,
    kubelet: &Settings,
    image: &str,
) -> HostResult<Vec<AuthConfig>> {
    let mut keyrings = Vec::new();
    for folder in [kubelet.root_dir(), "", "/root/.docker", "/.docker"] {
        let path = format!("{folder}/config.json");
        if let Some(json) = files.read(&layout.at(&path)).await? {
            keyrings.push(keyring(&path, &json)?);
        }
    }
    let programs = Programs::new(layout, PATH.map(Into::into).into());
    let folder = kubelet.flag("image-credential-provider-bin-dir").unwrap_or_default();
    for provider in providers(layout, files, kubelet).await? {
        let Provider { name, api_version, match_images, args, env } = provider;
        if match_images.iter().any(|pattern| matches(pattern, image)) {
            let argv = [vec![layout.at(folder).join(&name).into_string()], args.unwrap_or_default()].concat();
            let request =
                json!({"apiVersion": api_version, "kind": "CredentialProviderRequest", "image": image});
            let env = env.into_iter().flatten().map(|one| (one.name, one.value)).collect();
            let answer = programs.secret_output(&argv, env, &request.to_string(), LIMIT).await?;
            keyrings.push(keyring(&format!("the answer of the credential provider {name}"), &answer)?);
        }
    }
    // In reverse order, a longer path comes before its beginning.
    let logins = keyrings.into_iter().flat_map(|keyring| keyring.auths.into_iter().rev());
    let logins = logins.filter(|(pattern, _)| matches(pattern, image));
    Ok(logins
        .map(|(_, Login { username, password, auth })| AuthConfig { username, password, auth })
        .collect())
}

fn keyring(what: &str, json: &[u8]) -> HostResult<Keyring> {
    serde_json::from_slice(json).map_err(|error| HostError::Malformed {
        what: format!("cannot parse {what}"),
        why: format!("there is an error in line {}", error.line()),
    })
}

/// The flag names a file, or from Kubernetes 1.34 on also a folder of files.
async fn providers(layout: &Layout, files: &dyn Files, kubelet: &Settings) -> HostResult<Vec<Provider>> {
    let Some(path) = kubelet.flag("image-credential-provider-config") else { return Ok(Vec::new()) };
    let path = layout.at(path);
    let is_configuration = |path: &Utf8Path| matches!(path.extension(), Some("json" | "yaml" | "yml"));
    let paths = match files.list(&path).await {
        Ok(names) => names.iter().map(|name| path.join(name)).filter(|path| is_configuration(path)).collect(),
        Err(_) => vec![path],
    };
    let mut found = Vec::new();
    for path in paths {
        let text = files.read(&path).await?.unwrap_or_default();
        found.extend(yaml::parse::<Providers>(path.as_str(), &text)?.providers);
    }
    Ok(found)
}

/// Whether a pattern such as `*.dkr.ecr.*.amazonaws.com` or `https://registry:5000/team` covers an
/// image. A star stands for a piece of one label of the host's name.
fn matches(pattern: &str, image: &str) -> bool {
    let pattern = pattern.split_once("://").map_or(pattern, |(_, rest)| rest);
    let (host, path) = pattern.split_once('/').unwrap_or((pattern, ""));
    let path = ["v1/", "v2/"].iter().find_map(|api| path.strip_prefix(api)).unwrap_or(path);
    let host = if host == "index.docker.io" { "docker.io" } else { host };
    let (registry, repository) = image.split_once('/').unwrap_or((image, ""));
    let fits = |(wanted, found): (&str, &str)| match wanted.split_once('*') {
        Some((start, end)) => found.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => wanted == found,
    };
    let (wanted, found) = (host.split(['.', ':']), registry.split(['.', ':']));
    wanted.clone().count() == found.clone().count()
        && wanted.zip(found).all(fits)
        && repository.starts_with(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_go_only_to_the_registry_that_they_are_for() {
        for (pattern, image, expected) in [
            ("registry.example", "registry.example/k8s/etcd:3", true),
            ("https://registry.example/v2/", "registry.example/etcd", true),
            ("registry.example/k8s", "registry.example/k8s/etcd", true),
            ("*.dkr.ecr.*.amazonaws.com", "1.dkr.ecr.eu-west-1.amazonaws.com/etcd", true),
            ("registry.example/team", "registry.example/k8s/etcd", false),
            ("registry.example", "registry.example:5000/etcd", false),
            ("registry.example", "registry.example.evil/etcd", false),
            ("*.example", "a.b.example/etcd", false),
        ] {
            assert_eq!(matches(pattern, image), expected, "{pattern} {image}");
        }
    }

    #[test]
    fn error_quotes_nothing_from_the_file() {
        let error = keyring("config.json", br#"{"auths": {"a": "s3cret"}}"#).err().unwrap();
        assert_eq!(error.to_string(), "cannot parse config.json. Cause: there is an error in line 1");
    }
}
