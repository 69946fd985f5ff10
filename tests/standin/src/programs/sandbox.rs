//! The sandbox of a rehearsal. A simulated program accepts every setting, and the simulated API server of
//! any version reads every object. So a rehearsal here shows how Liftlock behaves, and nothing about
//! Kubernetes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};

use anyhow::{Context as _, Result, bail};
use camino::Utf8Path;
use liftlock_model::rules::addons;
use liftlock_model::rules::manifest::{image, image_of};
use serde_json::{Value, json};

use super::api::Api;
use crate::node::NodeTree;
use crate::release::Release;

/// The file that the agent names to make a program stop after it has read its settings.
const NO_FILE: &str = "/liftlock-stops-here";

struct Sandbox<'a> {
    node: &'a NodeTree,
    api: Api,
    files: BTreeMap<String, Vec<u8>>,
    /// How each program has ended; null while it runs.
    exits: Vec<Value>,
}

/// Answers the agent's requests in the folder `pipes`, until the agent closes them.
pub(super) fn serve(node: &NodeTree, pipes: &Utf8Path) -> Result<()> {
    let mut requests = BufReader::new(File::open(pipes.join("requests"))?);
    let mut answers = File::options().write(true).open(pipes.join("answers"))?;
    let mut sandbox = Sandbox { node, api: Api::connect(node)?, files: BTreeMap::new(), exits: Vec::new() };
    loop {
        let (mut line, mut bytes) = (String::new(), Vec::new());
        if requests.read_line(&mut line)? == 0 {
            return Ok(());
        }
        let request: Value = serde_json::from_str(&line)?;
        let length = request["Append"]["length"].as_u64().unwrap_or_default();
        requests.by_ref().take(length).read_to_end(&mut bytes)?;
        let answer = sandbox.answer(&request, bytes).map_err(|error| format!("{error:#}"));
        writeln!(answers, "{}", json!(answer))?;
    }
}

impl Sandbox<'_> {
    fn answer(&mut self, request: &Value, bytes: Vec<u8>) -> Result<Value> {
        // Only the request `Ping` has no fields.
        let Some((kind, fields)) = request.as_object().and_then(|one| one.iter().next()) else {
            return Ok(Value::Null);
        };
        let text = |name: &str| fields[name].as_str().unwrap_or_default();
        Ok(match kind.as_str() {
            "Append" => {
                self.files.entry(text("path").to_owned()).or_default().extend(bytes);
                Value::Null
            }
            "Remove" | "Kill" => Value::Null,
            "Find" => json!(self.rendered(text("folder"), text("name"))?),
            "Start" => {
                let argv: Vec<String> = serde_json::from_value(fields["program"]["argv"].clone())?;
                self.exits.push(self.run(&argv)?);
                json!(self.exits.len() - 1)
            }
            "Exit" => self.exits[serde_json::from_value::<usize>(fields.clone())?].clone(),
            "Get" => match text("path") {
                "/health" | "/readyz" => json!({"Ok": null}),
                path => json!({"Ok": self.api.get(path)?}),
            },
            "TryCreate" => json!({"Ok": fields["object"]}),
            _ => bail!("the stand-in sandbox does not know the request {kind}"),
        })
    }

    fn run(&self, argv: &[String]) -> Result<Value> {
        let flag = |name: &str| argv.iter().find_map(|word| word.strip_prefix(name));
        if argv.iter().any(|word| word.ends_with(NO_FILE)) {
            let stderr = format!("stat {NO_FILE}: no such file or directory");
            return Ok(json!({"code": 1, "stdout": "", "stderr": stderr}));
        }
        if flag("--listen-client-urls").or_else(|| flag("--etcd-servers")).is_some() {
            return Ok(Value::Null);
        }
        let stdout = match (argv, flag("--config=")) {
            ([_, _, _, phase, name, ..], Some(path)) if phase == "addon" => {
                let (release, _) = self.configuration(path)?;
                addons::printed(name, release, release.registry())
            }
            _ => String::new(),
        };
        Ok(json!({"code": 0, "stdout": stdout, "stderr": ""}))
    }

    /// What kubeadm writes into `folder`: the node's present file, with the image of kubeadm's release.
    fn rendered(&self, folder: &str, name: &str) -> Result<Option<String>> {
        let (release, configuration) = self.configuration(&format!("{folder}/kubeadm.yaml"))?;
        let component = name.trim_end_matches(".yaml");
        Ok(match fs::read_to_string(self.node.manifest(component)) {
            Ok(manifest) => image_of(&manifest)
                .map(|old| manifest.replace(old, &image(component, release, &configuration))),
            Err(_) => fs::read_to_string(self.node.at("/var/lib/kubelet").join(name)).ok(),
        })
    }

    /// The `ClusterConfiguration` in a file for kubeadm, with its release.
    fn configuration(&self, path: &str) -> Result<(Release, String)> {
        let file = String::from_utf8_lossy(self.files.get(path).context("kubeadm has no configuration")?);
        let cluster = file.split("\n---\n").nth(1).context("kubeadm has no ClusterConfiguration")?;
        let version =
            serde_json::from_value(serde_json::from_str::<Value>(cluster)?["kubernetesVersion"].take())?;
        Ok((Release(version), cluster.to_owned()))
    }
}
