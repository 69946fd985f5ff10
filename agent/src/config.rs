//! The agent's configuration: `/etc/liftlock/agent.toml`. Options on the command line override it.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use clap::Args;
use jiff::SignedDuration;
use liftlock_agent_host::API_TIMEOUT;
use liftlock_agent_host::disk::Disk;
use liftlock_agent_host::{Layout, Shortcuts};
use liftlock_agent_linux::packages::PackageSettings;
use liftlock_agent_linux::real_host::{PATH, RealConfig};
use liftlock_agent_node::addons::Addons;
use liftlock_agent_node::hook_commands::{HookCommands, Hooks};
use liftlock_agent_node::redeploy::replacement::Replacement;
use liftlock_agent_node::resources::Resources;
use liftlock_agent_node::signing::Signing;
use liftlock_proto::address::{CoordinatorUrl, listen_setting};
use liftlock_proto::lists::optional_list;
use liftlock_proto::name::{NameError, NodeName};
use liftlock_proto::retention::{Age, Retention, Size};
use liftlock_proto::secrets::toml_error;
use liftlock_proto::text_file;
use serde::Deserialize;

use crate::own_node;

/// The default configuration file.
pub const DEFAULT_FILE: &str = "/etc/liftlock/agent.toml";

/// The default path of the join token's file, relative to the node's root folder.
const TOKEN_FILE: &str = "/etc/liftlock/join-token";

/// The default folder for the agent's state. The agent resolves this path under the node's root
/// folder.
const STATE_DIR: &str = "/var/lib/liftlock";

/// The default limits for backups. A backup is kept for at most half a year. The limits on number
/// and size leave room for the backups of several minor upgrades.
const KEEP: Retention =
    Retention { keep: Some(3), age: Some(Age(Duration::from_hours(180 * 24))), size: Some(Size(10 << 30)) };

/// The settings in the configuration file or on the command line.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Settings {
    /// The coordinator's address, or several with commas. Needed only for the enrolment. After that,
    /// the agent uses the address that it has stored.
    #[arg(long, value_name = "https://HOST:7443")]
    pub coordinator: Option<CoordinatorUrl>,
    /// This node's name in the cluster. By default, an enrolled agent uses the name in its
    /// certificate. An agent that has not enrolled yet uses the kubelet's node name, or else the
    /// host name.
    #[arg(long)]
    pub node: Option<NodeName>,
    /// The folder for the agent's own data, such as its journal and its certificate. It must
    /// survive a reboot. The default is /var/lib/liftlock.
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<Utf8PathBuf>,
    /// For tests: the root folder of a simulated node. The default is /.
    #[arg(long, value_name = "DIR")]
    pub root: Option<Utf8PathBuf>,
    /// A folder in which the agent looks for programs such as kubeadm. Repeatable. By default, the
    /// agent looks in the usual folders, such as /usr/bin.
    #[arg(long, value_name = "DIR")]
    #[serde(default, deserialize_with = "optional_list")]
    pub path: Option<Vec<Utf8PathBuf>>,
    /// The container runtime's socket, such as /run/containerd/containerd.sock. The default is the
    /// socket that the kubelet uses.
    #[arg(long, value_name = "SOCKET")]
    pub runtime_endpoint: Option<String>,
    /// The URL of this node's etcd, such as `https://127.0.0.1:2379`. The default comes from
    /// `--listen-client-urls` in etcd's manifest.
    #[arg(long, value_name = "URL")]
    pub etcd_endpoint: Option<String>,
    /// How long a step keeps retrying if the API server does not answer. After this time, the step
    /// fails. Example: 90s. The default is 3m.
    #[arg(long, value_name = "DURATION")]
    pub api_timeout: Option<SignedDuration>,
    /// While this control plane is upgraded, pass its API clients to the other control planes, and
    /// its API server to the other etcd members. This needs the program nft. The default is true.
    #[arg(long, value_name = "BOOL")]
    pub api_detour: Option<bool>,
    /// Before this node is uncordoned, check with a short-lived pod that its network and its registries
    /// work as before. The default is true.
    #[arg(long, value_name = "BOOL")]
    pub node_proof: Option<bool>,
    /// While kubeadm upgrades this control plane, stop the old API server as soon as it can no
    /// longer answer requests. This saves about a minute. The default is true.
    #[arg(long, value_name = "BOOL")]
    pub end_useless_api_server: Option<bool>,
    /// During an upgrade, delete the mirror pods of the old static pods. The kubelet then starts
    /// each new pod up to 10 s earlier. The default is true.
    #[arg(long, value_name = "BOOL")]
    pub delete_outdated_mirror_pods: Option<bool>,
    /// During an upgrade, set the phase of a new static pod to Running as soon as its containers
    /// run. This saves time, because kubeadm does not have to wait for the kubelet to report the
    /// phase. The default is true.
    #[arg(long, value_name = "BOOL")]
    pub report_running_static_pods: Option<bool>,
    /// After a successful rollout, keep at most this many complete backups. The default is 3.
    #[arg(long, value_name = "NUMBER")]
    pub keep_backups: Option<u32>,
    /// After a successful rollout, remove backups that exceed this age, such as 90d. The newest
    /// complete backup is always kept. The default is 180d.
    #[arg(long, value_name = "AGE")]
    pub keep_backups_for: Option<Age>,
    /// After a successful rollout, remove the oldest backups until the total size is within this
    /// limit, such as 5GiB. The newest complete backup is always kept. The default is 10GiB.
    #[arg(long, value_name = "SIZE")]
    pub keep_backups_within: Option<Size>,
    /// The address and port at which Prometheus reads the agent's metrics. This can be set only in
    /// the configuration file.
    #[arg(skip)]
    #[serde(default, deserialize_with = "listen_setting")]
    pub metrics_listen: Option<SocketAddr>,
    /// The package manager and the source of this node's packages. They can be set only in the
    /// configuration file.
    #[arg(skip)]
    pub packages: Option<PackageSettings>,
    /// The settings for replacing this node's operating system. They can be set only in the
    /// configuration file.
    #[arg(skip)]
    pub redeploy: Option<Replacement>,
    /// The folder with the add-ons' manifests, and the options for applying them. These can be set
    /// only in the configuration file.
    #[arg(skip)]
    pub addons: Option<Addons>,
    /// The commands that a plan may run as hooks on this node. They can be set only in the
    /// configuration file.
    #[arg(skip)]
    pub hooks: Option<HookCommands>,
    /// The operators who must sign a plan. They can be set only in the configuration file.
    #[arg(skip)]
    pub signing: Option<Signing>,
}

/// The whole configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    settings: Settings,
    /// The configuration file.
    file: Utf8PathBuf,
}

/// Why the configuration cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(String);

impl Config {
    /// Reads the configuration from `file`. If `file` is `None`, reads the default file, which may
    /// be missing. The settings in the argument `over` override those in the file.
    pub fn load(disk: &dyn Disk, file: Option<&Utf8Path>, over: Settings) -> Result<Self, ConfigError> {
        let path = file.unwrap_or(Utf8Path::new(DEFAULT_FILE));
        let failed =
            |error: io::Error| ConfigError(format!("cannot read the configuration {path}. Cause: {error}"));
        let read = match (disk.read(path).map_err(failed)?, file) {
            (Some(bytes), _) => parse(path, &bytes)?,
            (None, None) => Settings::default(),
            (None, Some(_)) => return Err(failed(io::ErrorKind::NotFound.into())),
        };
        let settings = Settings {
            coordinator: over.coordinator.or(read.coordinator),
            node: over.node.or(read.node),
            state_dir: over.state_dir.or(read.state_dir),
            root: over.root.or(read.root),
            path: over.path.or(read.path),
            runtime_endpoint: over.runtime_endpoint.or(read.runtime_endpoint),
            etcd_endpoint: over.etcd_endpoint.or(read.etcd_endpoint),
            api_timeout: over.api_timeout.or(read.api_timeout),
            api_detour: over.api_detour.or(read.api_detour),
            node_proof: over.node_proof.or(read.node_proof),
            end_useless_api_server: over.end_useless_api_server.or(read.end_useless_api_server),
            delete_outdated_mirror_pods: over
                .delete_outdated_mirror_pods
                .or(read.delete_outdated_mirror_pods),
            report_running_static_pods: over.report_running_static_pods.or(read.report_running_static_pods),
            keep_backups: over.keep_backups.or(read.keep_backups),
            keep_backups_for: over.keep_backups_for.or(read.keep_backups_for),
            keep_backups_within: over.keep_backups_within.or(read.keep_backups_within),
            metrics_listen: over.metrics_listen.or(read.metrics_listen),
            packages: over.packages.or(read.packages),
            redeploy: over.redeploy.or(read.redeploy),
            addons: over.addons.or(read.addons),
            hooks: over.hooks.or(read.hooks),
            signing: over.signing.or(read.signing),
        };
        Ok(Self { settings, file: path.to_owned() })
    }

    /// The coordinator's address, if it is configured. An agent that has enrolled does not need it.
    pub fn coordinator(&self) -> Option<&CoordinatorUrl> {
        self.settings.coordinator.as_ref()
    }

    /// The node's name from the configuration. `None` if the configuration sets no name.
    pub fn node(&self) -> Option<&NodeName> {
        self.settings.node.as_ref()
    }

    /// The node's name: the configured name if there is one, else the kubelet's node name, else the
    /// host name. Like kubeadm, this converts the host name to lower case.
    pub fn node_name(&self, disk: &dyn Disk) -> Result<NodeName, ConfigError> {
        let known = self.node().cloned().or_else(|| own_node::of_kubelet(disk, &self.layout()));
        if let Some(node) = known {
            return Ok(node);
        }
        let invalid = |error: &dyn Display| {
            ConfigError(format!(
                "the agent cannot use the host name as this node's name. Cause: {}. Hint: Set the node's \
                 name with `--node NAME`, or with `node = \"NAME\"` in /etc/liftlock/agent.toml",
                liftlock_proto::message::without_hints(&error.to_string())
            ))
        };
        let name = nix::unistd::gethostname().map_err(|error| invalid(&error))?;
        let name = name.to_string_lossy().trim().to_lowercase();
        name.parse().map_err(|error: NameError| invalid(&error))
    }

    /// The root folder of this node, and the folder for the agent's own data.
    pub fn layout(&self) -> Layout {
        let root = self.settings.root.clone().unwrap_or(Utf8PathBuf::from("/"));
        let layout = Layout { root, state_dir: Utf8PathBuf::new() };
        let state_dir = self.settings.state_dir.clone().unwrap_or_else(|| layout.at(STATE_DIR));
        Layout { state_dir, ..layout }
    }

    /// The file with the join token.
    pub fn token_file(&self) -> Utf8PathBuf {
        self.layout().at(TOKEN_FILE)
    }

    /// The limits for the backups that are kept after a successful rollout.
    pub fn retention(&self) -> Retention {
        Retention {
            keep: self.settings.keep_backups.or(KEEP.keep),
            age: self.settings.keep_backups_for.or(KEEP.age),
            size: self.settings.keep_backups_within.or(KEEP.size),
        }
    }

    /// The address at which the agent serves its metrics. `None` if no address is configured.
    pub fn metrics_listen(&self) -> Option<SocketAddr> {
        self.settings.metrics_listen
    }

    /// The settings for replacing this host's whole system. `None` if the configuration has none.
    pub fn redeploy(&self) -> Option<&Replacement> {
        self.settings.redeploy.as_ref()
    }

    /// The settings with which the agent accesses this machine.
    pub fn host(&self, node: NodeName) -> RealConfig {
        let path = || PATH.into_iter().map(Utf8PathBuf::from).collect();
        RealConfig {
            node,
            layout: self.layout(),
            path: self.settings.path.clone().unwrap_or_else(path),
            runtime_endpoint: self.settings.runtime_endpoint.clone(),
            etcd_endpoint: self.settings.etcd_endpoint.clone(),
            // A negative timeout counts as zero: the agent sends each API request once and does not
            // retry.
            api_timeout: self
                .settings
                .api_timeout
                .map_or(API_TIMEOUT, |timeout| timeout.try_into().unwrap_or_default()),
            api_detour: self.settings.api_detour.unwrap_or(true),
            node_proof: self.settings.node_proof.unwrap_or(true),
            shortcuts: Shortcuts {
                end_useless_api_server: self.settings.end_useless_api_server.unwrap_or(true),
                delete_outdated_mirror_pods: self.settings.delete_outdated_mirror_pods.unwrap_or(true),
                report_running_static_pods: self.settings.report_running_static_pods.unwrap_or(true),
            },
            packages: self.settings.packages.clone().unwrap_or_default(),
        }
    }

    /// Returns the settings that are specific to certain steps.
    pub fn resources(&self) -> Resources {
        Resources {
            redeploy: self.redeploy().cloned().map(Arc::new),
            addons: Arc::new(self.settings.addons.clone().unwrap_or_default()),
            hooks: Arc::new(Hooks {
                file: self.file.clone(),
                commands: self.settings.hooks.clone().unwrap_or_default(),
            }),
            signing: Arc::new(self.settings.signing.clone().unwrap_or_default()),
            ..Resources::default()
        }
    }
}

fn parse(path: &Utf8Path, bytes: &[u8]) -> Result<Settings, ConfigError> {
    let invalid =
        |error: &dyn Display| ConfigError(format!("the configuration {path} is invalid. Cause: {error}"));
    let text = text_file::decode(bytes).map_err(|error| invalid(&error))?;
    toml::from_str(&text).map_err(|error| invalid(&toml_error(error)))
}

#[cfg(test)]
mod tests {
    use liftlock_model::memory_disk::MemoryDisk;

    use super::*;

    fn load(text: &str, over: Settings) -> Result<Config, ConfigError> {
        let disk = MemoryDisk::default();
        disk.put(DEFAULT_FILE.into(), text.as_bytes());
        Config::load(&disk, None, over)
    }

    #[test]
    fn command_line_options_override_the_configuration_file() {
        let file =
            "coordinator = 'https://10.0.0.5:7443'\nnode = 'cp1'\nstate-dir = '/state'\nroot = '/standin'\n";
        let over = Settings { node: "cp2".parse().ok(), ..Settings::default() };
        let config = load(file, over).unwrap();
        assert_eq!(config.node_name(&MemoryDisk::default()).unwrap().as_str(), "cp2");
        assert_eq!(config.coordinator().unwrap().to_string(), "https://10.0.0.5:7443");
        assert_eq!(
            (config.layout().root.as_str(), config.layout().state_dir.as_str()),
            ("/standin", "/state")
        );
        assert_eq!(config.token_file(), "/standin/etc/liftlock/join-token");
    }

    #[test]
    fn agent_can_read_a_utf16_configuration_file() {
        let text = "\u{feff}node = 'cp1'\r\n";
        let disk = MemoryDisk::default();
        disk.put(DEFAULT_FILE.into(), &text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>());
        let config = Config::load(&disk, None, Settings::default()).unwrap();
        assert_eq!(config.node().map(NodeName::as_str), Some("cp1"));
    }

    #[test]
    fn agent_uses_default_folders_without_a_configuration_file() {
        let config = Config::load(&MemoryDisk::default(), None, Settings::default()).unwrap();
        assert_eq!(config.layout().state_dir, STATE_DIR);
        assert_eq!(config.token_file(), TOKEN_FILE);
        assert_eq!(config.host("cp1".parse().unwrap()).path.len(), PATH.len());
    }

    #[test]
    fn agent_configuration_can_disable_each_optimization_that_speeds_up_kubeadm() {
        let allowed = |text| {
            let shortcuts = load(text, Settings::default()).unwrap().host("cp1".parse().unwrap()).shortcuts;
            (
                shortcuts.end_useless_api_server,
                shortcuts.delete_outdated_mirror_pods,
                shortcuts.report_running_static_pods,
            )
        };
        assert_eq!(allowed(""), (true, true, true));
        assert_eq!(allowed("end-useless-api-server = false"), (false, true, true));
        assert_eq!(allowed("delete-outdated-mirror-pods = false"), (true, false, true));
        assert_eq!(allowed("report-running-static-pods = false"), (true, true, false));
    }

    #[test]
    fn missing_configuration_file_and_invalid_settings_are_reported() {
        let named = Config::load(&MemoryDisk::default(), Some("/no.toml".into()), Settings::default());
        assert!(named.unwrap_err().to_string().contains("/no.toml"));
        let wrong = load("coordinater = 'https://a:1'", Settings::default()).unwrap_err().to_string();
        assert!(wrong.contains("coordinater") && wrong.contains("line 1"), "{wrong}");
        let url = load("coordinator = 'http://a:1'", Settings::default()).unwrap_err().to_string();
        assert!(url.contains("Write it as https://HOST:PORT"), "{url}");
        let listen = load("metrics-listen = ':9090'", Settings::default()).unwrap_err().to_string();
        assert!(listen.contains("Write it as IP:PORT"), "{listen}");
    }
}
