//! Does what a control plane's agent does for its coordinator, for `tests/cluster/bare/scale`.
//!
//! The argument is the agent's configuration file. Each line of the standard input is a request,
//! and gets one line of JSON: `facts`, `forecast`, `replicas NODE DAEMONSET`, `drains NODE…` or
//! `taint NODE…`.

use std::io::{self, Write as _};

use anyhow::{Context, Result, bail};
use liftlock_agent::config::{Config, Settings};
use liftlock_agent::facts;
use liftlock_agent_host::Host;
use liftlock_agent_linux::LocalDisk;
use liftlock_agent_linux::real_host;
use liftlock_proto::v1::{DescribeReplicas, WorkloadName};
use prost::Message as _;
use serde_json::{Value, json};

fn main() -> Result<()> {
    // A plain `cargo bench` has no API server.
    let Some(file) = std::env::args().nth(1).filter(|file| !file.starts_with('-')) else { return Ok(()) };
    let config = Config::load(&LocalDisk, Some(file.as_ref()), Settings::default())?;
    let host = real_host::host(&config.host(config.node_name(&LocalDisk)?))?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        while let Some(line) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
            let answer = answer(&host, &config, &line?).await?;
            writeln!(io::stdout(), "{answer}")?;
        }
        Ok(())
    })
}

async fn answer(host: &Host, config: &Config, request: &str) -> Result<Value> {
    Ok(match request.split(' ').collect::<Vec<_>>()[..] {
        ["facts"] => {
            let facts = facts::gather(host, &config.resources()).await;
            let cluster = facts.cluster.as_ref().with_context(|| facts.errors.join("\n"))?;
            let cordoned = cluster.nodes.iter().filter(|node| node.unschedulable);
            let workloads = cluster.health.iter().flat_map(|health| &health.workloads);
            json!({
                "message_bytes": facts.encoded_len(),
                "labels": cluster.nodes.iter().map(|node| node.labels.len()).sum::<usize>(),
                "cordoned": cordoned.map(|node| &node.name).collect::<Vec<_>>(),
                "wanted": workloads.map(|workload| workload.wanted).sum::<u32>(),
            })
        }
        ["forecast"] => {
            let described = host.kube.workloads().await?;
            let pods: usize = described.pods.iter().map(|group| group.nodes.len()).sum();
            json!({"message_bytes": described.encoded_len(), "pods": pods})
        }
        ["replicas", node, set] => {
            let [node, kind, namespace, name] = [node, "DaemonSet", "default", set].map(str::to_owned);
            let workloads = vec![WorkloadName { kind, namespace, name }];
            let described = host.kube.replicas(&DescribeReplicas { node, workloads }).await?;
            let pods: usize = described.workloads.iter().map(|workload| workload.pods.len()).sum();
            json!({"message_bytes": described.encoded_len(), "pods": pods})
        }
        ["drains", ref nodes @ ..] => {
            let ask = async |node: &&str| {
                host.kube
                    .replicas(&DescribeReplicas { node: (*node).to_owned(), workloads: Vec::new() })
                    .await
            };
            let described = futures::future::try_join_all(nodes.iter().map(ask)).await?;
            let workloads = described.iter().flat_map(|one| &one.workloads);
            json!({"pods": workloads.map(|workload| workload.pods.len()).sum::<usize>()})
        }
        ["taint", ref nodes @ ..] => {
            let nodes = nodes.iter().map(|node| node.parse()).collect::<Result<_, _>>()?;
            let marked = host.kube.mark_not_raised(&nodes).await?;
            json!({"changed": marked.added.len() + marked.removed.len()})
        }
        _ => bail!("unknown request: {request}"),
    })
}
