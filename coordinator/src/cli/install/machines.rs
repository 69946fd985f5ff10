//! Finds the machines of a cluster, and looks at each of them.

use std::path::PathBuf;

use clap::Args;
use futures::{StreamExt as _, stream};
use liftlock_identity::scope::NodeRole;
use liftlock_proto::name::{NameError, NodeName};
use liftlock_survey::operator;
use liftlock_view::counted;
use tokio::net::lookup_host;

use super::AT_ONCE;
use super::nodes_file::{self, Listed};
use super::ssh::{Ssh, destination, word};
use super::state::State;
use crate::cli::error::CliError;
use crate::cli::kubeconfig::KubeconfigArgs;
use crate::cli::node_list::{self, NodeList};
use crate::cli::output;

/// The options that say which machines there are, and how to reach them.
#[derive(Debug, Args)]
pub(super) struct MachineArgs {
    /// The user for SSH: root, or a user who may use sudo [default: the one that ssh chooses].
    #[arg(long, value_name = "USER", value_parser = word)]
    ssh: Option<String>,
    /// Only these nodes, such as w7,w8 [default: all].
    #[arg(long, value_name = "NAMES", value_parser = node_list::parse_comma_separated)]
    nodes: Option<NodeList>,
    /// Take the nodes from this file instead of the cluster. Each line has a name, a role
    /// (control-plane or worker), and optionally [USER@]HOST[:PORT]. An inventory of Ansible and the
    /// output of `kubectl get nodes` work too.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["kubeconfig", "context"])]
    nodes_file: Option<PathBuf>,
    /// The coordinator's machine, as [USER@]HOST[:PORT] [default: the node that runs it, or else the first
    /// control plane].
    #[arg(long, value_name = "HOST", value_parser = destination)]
    on: Option<String>,
    #[command(flatten)]
    cluster: KubeconfigArgs,
}

/// A machine that `ssh` has reached.
#[derive(Debug, Clone)]
pub(super) struct Machine {
    /// The destination for `ssh`.
    pub(super) host: String,
    /// The name or address at which the nodes reach this machine.
    pub(super) address: String,
    pub(super) state: State,
}

/// A node of the cluster, or a machine that is to become one.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: NodeName,
    pub(super) role: NodeRole,
    /// The node's machine, or why it cannot be reached.
    pub(super) machine: Result<Machine, String>,
}

/// Everything that `install` and `uninstall` have found.
pub(super) struct Site {
    pub(super) ssh: Ssh,
    /// The nodes, control planes first.
    pub(super) nodes: Vec<Node>,
    /// The machine that `--on` names.
    pub(super) named: Option<Machine>,
    /// Whether `--nodes` has left out some nodes.
    pub(super) is_partial: bool,
    /// With `--nodes`, the first control plane that was left out.
    pub(super) peer: Option<Machine>,
}

impl MachineArgs {
    /// Lists the nodes, and logs in to all of them. Changes nothing.
    pub(super) async fn survey(&self) -> Result<Site, CliError> {
        let mut listed = match &self.nodes_file {
            Some(file) => nodes_file::read(file)?,
            None => self.of_cluster().await?,
        };
        listed.sort_by(|a, b| {
            (a.role != NodeRole::ControlPlane, &a.name).cmp(&(b.role != NodeRole::ControlPlane, &b.name))
        });
        let wanted = self.nodes.as_ref().map(|NodeList(names)| names);
        if let Some(unknown) =
            wanted.into_iter().flatten().find(|name| listed.iter().all(|node| node.name != **name))
        {
            return Err(CliError::Usage(format!("there is no node {unknown} that runs Linux")));
        }
        let (listed, others): (Vec<_>, Vec<_>) =
            listed.into_iter().partition(|node| wanted.is_none_or(|names| names.contains(&node.name)));
        output::note(&format!("Looking at {} over SSH", counted(listed.len(), "node")));
        let ssh = Ssh::new(self.ssh.clone());
        let named = match &self.on {
            Some(host) => Some(reach(&ssh, host.clone(), None).await.map_err(CliError::Failed)?),
            None => None,
        };
        let nodes = stream::iter(&listed).map(|node| node.look_at(&ssh)).buffered(AT_ONCE).collect().await;
        let peer = match others.first().filter(|node| node.role == NodeRole::ControlPlane) {
            Some(node) => node.look_at(&ssh).await.machine.ok(),
            None => None,
        };
        Ok(Site { ssh, nodes, named, is_partial: !others.is_empty(), peer })
    }

    async fn of_cluster(&self) -> Result<Vec<Listed>, CliError> {
        let machines = self.cluster.open().await?.machines().await.map_err(|why| {
            CliError::Failed(format!(
                "cannot list the Nodes. Cause: {why}. Hint: Or name them with --nodes-file FILE"
            ))
        })?;
        let mut listed = Vec::new();
        for operator::Machine { name, control_plane, windows, internal, external } in machines {
            if windows {
                output::note(&format!("{name} runs Windows, so it gets no agent."));
                continue;
            }
            let name = name.parse().map_err(|error: NameError| CliError::Failed(error.to_string()))?;
            let role = if control_plane { NodeRole::ControlPlane } else { NodeRole::Worker };
            let [internal, external] = [internal, external].map(|address| word(&address?).ok());
            listed.push(Listed { name, role, host: None, internal, external });
        }
        Ok(listed)
    }
}

impl Listed {
    async fn look_at(&self, ssh: &Ssh) -> Node {
        let machine = reach(ssh, self.host(ssh).await, self.internal.clone()).await;
        let machine = machine.and_then(|machine| match &machine.state.node {
            Some(other) if other != self.name.as_str() => {
                Err(format!("{} is the node {other}, not {}", machine.host, self.name))
            }
            _ => Ok(machine),
        });
        Node { name: self.name.clone(), role: self.role, machine }
    }

    /// Prefers the node's name if that leads anywhere, because `known_hosts` then has this name.
    async fn host(&self, ssh: &Ssh) -> String {
        let name = self.name.to_string();
        match (&self.host, self.external.as_ref().or(self.internal.as_ref())) {
            (Some(host), _) => host.clone(),
            (None, Some(address))
                if !ssh.route(&name).await.is_configured
                    && lookup_host((name.as_str(), 22)).await.is_err() =>
            {
                address.clone()
            }
            (None, _) => name,
        }
    }
}

async fn reach(ssh: &Ssh, host: String, address: Option<String>) -> Result<Machine, String> {
    let state = State::parse(&ssh.first(&host, &["state"]).await?);
    let address = match address {
        Some(address) => address,
        None => ssh.route(&host).await.address,
    };
    Ok(Machine { host, address, state })
}

impl Site {
    /// The nodes' machines that `ssh` has reached, control planes first.
    pub(super) fn reached(&self) -> impl Iterator<Item = &Machine> {
        self.peer.iter().chain(self.nodes.iter().filter_map(|node| node.machine.as_ref().ok()))
    }

    /// The machines of the control planes that `ssh` has reached.
    pub(super) fn control_planes(&self) -> impl Iterator<Item = &Machine> {
        let own = self.nodes.iter().filter(|node| node.role == NodeRole::ControlPlane);
        own.filter_map(|node| node.machine.as_ref().ok()).chain(&self.peer)
    }

    /// The machine that `--on` names, or else the node on which a coordinator runs.
    pub(super) fn coordinator(&self) -> Option<&Machine> {
        self.named.as_ref().or_else(|| self.reached().find(|machine| machine.state.runs_coordinator))
    }
}
