//! The command line of `liftlock-agent`.

use std::net::SocketAddr;

use camino::Utf8PathBuf;
use clap::{Args, CommandFactory, Parser, Subcommand, ValueEnum};
use liftlock_proto::name::NodeName;

use crate::config::Settings;

/// Upgrades Kubernetes on this node when the coordinator allows it.
#[derive(Debug, Parser)]
#[command(name = "liftlock-agent", version = liftlock_proto::VERSION)]
pub struct Cli {
    /// The format of the log on standard error. `LIFTLOCK_LOG` sets the log level, such as `info`
    /// or `liftlock_agent=debug`.
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t = LogFormat::Text, global = true)]
    pub log_format: LogFormat,
    /// The subcommand, such as `run`.
    #[command(subcommand)]
    pub verb: Verb,
}

/// The format of the log.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum LogFormat {
    /// Plain text, for people and for journald.
    Text,
    /// One JSON object per line.
    Json,
}

/// The subcommands of `liftlock-agent`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Connects to the coordinator and carries out its orders until SIGTERM. Enrols the node first
    /// if it is not enrolled yet.
    Run {
        /// Reach the coordinator through this socket, on which `liftlock-agent network` listens.
        /// Without this option, `liftlock-agent run` connects directly to the coordinator, as root.
        #[arg(long, value_name = "SOCKET")]
        network_socket: Option<Utf8PathBuf>,
        /// Options of every subcommand that works on this node.
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Runs the agent's network process, which needs no privileges. It connects to the coordinator
    /// and serves metrics. It is started by the service liftlock-agent-network.
    Network {
        /// The Unix socket to create. By default, the process listens on the socket that it gets as
        /// standard input.
        #[arg(long, value_name = "SOCKET")]
        listen: Option<Utf8PathBuf>,
    },
    /// Passes connections to other control planes. The agent starts this process while it upgrades
    /// a control plane.
    Detour {
        /// Cuts the open connections when the detour closes.
        #[arg(long)]
        cut: bool,
        /// The addresses of the other API servers or etcd members.
        #[arg(value_name = "IP:PORT", required = true)]
        servers: Vec<SocketAddr>,
    },
    /// Runs the programs of a rehearsal. The agent starts this process in a sealed systemd unit.
    Sandbox {
        /// The folder with the named pipes to the agent.
        #[arg(value_name = "DIR")]
        pipes: Utf8PathBuf,
    },
    /// Enrols this node: exchanges a one-time join token for the certificate with which the agent
    /// connects to the coordinator. Replaces an earlier certificate.
    Enroll(NodeArgs),
    /// Enrols this node, then enables and starts the service liftlock-agent. `liftlock token create
    /// --nodes NAMES` prints this command with its options. Without --token-file, the join token is
    /// read from standard input.
    Join(JoinArgs),
    /// Prints the facts about this node as JSON. On a control plane, also prints the facts about
    /// the cluster. Changes nothing and needs no coordinator.
    Facts(NodeArgs),
    /// Prints the keys that you should check before you sign a plan. These are this machine's
    /// public key for joining a cluster, the hash of the cluster's CA, and the operators' keys that
    /// this agent accepts.
    Keys(NodeArgs),
    /// Restores this node's saved files after its operating system was replaced.
    #[command(subcommand)]
    Redeploy(RedeployVerb),
    /// Talks to this node's container runtime. `liftlock etcd restore` prints these commands.
    #[command(subcommand)]
    Runtime(RuntimeVerb),
    /// Writes the manual pages.
    Man {
        /// The folder for the manual pages. The folder is created if it does not exist.
        #[arg(long, value_name = "DIR", default_value = ".")]
        dir: Utf8PathBuf,
    },
}

/// The subcommands of `redeploy`.
#[derive(Debug, Subcommand)]
pub enum RedeployVerb {
    /// Restores the files that this node saved before its operating system was replaced. Run this
    /// command before the kubelet and the agent start. If it is interrupted, run it again. After a
    /// complete restore, another run changes nothing.
    Import {
        /// The folder with the saved files. Without this option, the command uses the setting
        /// `store` under [redeploy] in the configuration file. If neither is set, the command does
        /// nothing.
        #[arg(long, value_name = "DIR")]
        store: Option<Utf8PathBuf>,
        /// The file with the age key that decrypts the saved files. Without this option, the
        /// command uses the setting `key-file` under [redeploy] in the configuration file.
        #[arg(long, value_name = "FILE")]
        key_file: Option<Utf8PathBuf>,
        /// Options of every subcommand that works on this node.
        #[command(flatten)]
        node: NodeArgs,
    },
}

/// The subcommands of `runtime`.
#[derive(Debug, Subcommand)]
pub enum RuntimeVerb {
    /// Prints the IDs of the running containers in kube-system that have one of these names.
    Running {
        /// The name of a container, such as `etcd`.
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        /// Options of every subcommand that works on this node.
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Pulls an image, unless the node has it.
    Pull {
        /// The image's name with its tag.
        image: String,
        /// Options of every subcommand that works on this node.
        #[command(flatten)]
        node: NodeArgs,
    },
}

/// Options of `join`.
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// The name of the node for which the token was created. If this machine has a different node
    /// name, the command fails and changes nothing. Without NODE, this check is skipped.
    #[arg(value_name = "NODE")]
    pub expected: Option<NodeName>,
    /// Options shared by all subcommands that act on the local node.
    #[command(flatten)]
    pub node: NodeArgs,
}

/// The options shared by all subcommands that act on this node.
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// The configuration file. The default is /etc/liftlock/agent.toml, if that file exists.
    #[arg(long, value_name = "FILE")]
    pub config: Option<Utf8PathBuf>,
    /// The file with the join token. The file is deleted after use. By default, `join` reads the
    /// token from standard input, and the other commands read it from /etc/liftlock/join-token.
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<Utf8PathBuf>,
    /// Settings that override the configuration file.
    #[command(flatten)]
    pub settings: Settings,
}

/// Returns the definition of all subcommands and options. The manual pages and the reference are
/// generated from it.
pub fn command() -> clap::Command {
    Cli::command()
}
