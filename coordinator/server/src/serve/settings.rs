//! The settings of the coordinator, from flags, the configuration file and defaults.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::Args;
use http::Uri;
use http::uri::Scheme;
use liftlock_core::plan::catalogue::Checksum;
use liftlock_core::rollout::hook_urls::HookUrls;
use liftlock_identity::files;
use liftlock_keeper::{CatalogueSource, Fetched, LEASE_TTL_MS};
use liftlock_proto::address::{DEFAULT_PORT, listen_address, listen_setting};
use liftlock_proto::lists::list;
use liftlock_proto::name::NodeName;
use liftlock_proto::secrets::{shown_url, toml_error};
use liftlock_store::etcd::EtcdUrl;
use serde::{Deserialize, Deserializer};

use super::ServeError;
use super::alerts::Prometheus;
use super::hook_runner::{HookTargets, Hooks};
use super::page::PageSettings;
use crate::notify::settings::{self as notify, Destination};
use liftlock_identity::names::{Names, bare};

/// The path of the configuration file if `--config` is not set.
pub const DEFAULT_CONFIG: &str = "/etc/liftlock/coordinator.toml";
const DEFAULT_STATE_DIR: &str = "/var/lib/liftlock-coordinator";

/// The options of `liftlock serve`. A flag overrides the configuration file.
#[derive(Debug, Clone, Default, Args)]
pub struct ServeOptions {
    /// Configuration file [default: /etc/liftlock/coordinator.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Address and port to listen on; port 0 selects a free port [default: 0.0.0.0:7443, or
    /// `[::]:7443` if a --name is an IPv6 address]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    pub listen: Option<SocketAddr>,
    /// Folder for the coordinator's database and CA. It also holds the client certificate with
    /// which root runs `liftlock` commands on the coordinator's machine [default:
    /// /var/lib/liftlock-coordinator]
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// Keep the database in this etcd, so that several coordinators can stand in for each other:
    /// `etcd://HOST:PORT,HOST:PORT`. The credentials are in the folder `etcd` beside the
    /// configuration file. New agents then use every --name. See docs/guides/high-availability.md
    /// [default: none; the database is in the state folder]
    #[arg(long, value_name = "URL")]
    pub store: Option<EtcdUrl>,
    /// DNS name or IP address at which agents and operators reach the coordinator. You can repeat
    /// this option; new agents use the first name [default: the host name of the coordinator's
    /// machine]
    #[arg(long = "name", value_name = "NAME")]
    pub names: Vec<String>,
    /// Folder with one `UpgradePlan` document, for example a Git checkout or a mounted `ConfigMap`.
    /// A new or changed document starts an upgrade [default: none]
    #[arg(long, value_name = "DIR")]
    pub plans: Option<PathBuf>,
    /// Kubeconfig with which the coordinator reads the `UpgradePlan` objects in the cluster. When
    /// an object is new or has changed, the coordinator starts the upgrade that the object
    /// describes. docs/guides/objects.md shows how to create the kubeconfig [default: none]
    #[arg(long, value_name = "FILE", conflicts_with = "plans")]
    pub plans_kubeconfig: Option<PathBuf>,
    /// File or https URL of the catalogue, which lists approved versions, known bad versions and
    /// versions that no upgrade may skip. If the catalogue is a file, the coordinator reads it
    /// again for every plan [default: none; every version in the nodes' package repositories is
    /// allowed]
    #[arg(long, value_name = "FILE|URL")]
    pub catalogue: Option<String>,
    /// SHA-256 checksum of the catalogue, as `sha256sum` prints it. Required if --catalogue is a
    /// URL. Not allowed if --catalogue is a file
    #[arg(long, value_name = "HEX")]
    pub catalogue_sha256: Option<Checksum>,
    /// Node that this coordinator runs on. Set this if the coordinator runs in a container.
    /// Liftlock upgrades this node after all other nodes with the same role [default: the node that
    /// has the same machine-id as the coordinator's machine, if any]
    #[arg(long, value_name = "NODE")]
    pub on_node: Option<NodeName>,
    /// Socket of a service that runs hook commands under a separate user account. The unit
    /// liftlock.service sets this option. Without this option, hooks run as the coordinator's user
    /// and can read the key of the CA. [default: none]
    #[arg(long, value_name = "SOCKET")]
    pub hook_socket: Option<PathBuf>,
    /// For tests: the number of seconds after which a lease expires unless it is renewed. On a slow
    /// network, a short lease can expire before its renewal arrives
    #[arg(long, value_name = "SECONDS", hide = true, value_parser = clap::value_parser!(u32).range(1..=30))]
    pub lease_ttl: Option<u32>,
}

/// The options that say where the coordinator's files are on this machine. They are shared by the
/// commands that read or write these files.
#[derive(Debug, Clone, Default, Args)]
pub struct StateArgs {
    /// Configuration file of the coordinator [default: /etc/liftlock/coordinator.toml]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// State folder of the coordinator [default: `state-dir` in the configuration file, or else
    /// /var/lib/liftlock-coordinator]
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
}

impl StateArgs {
    /// Returns the path of the configuration file. If this is the default path, the file does not
    /// have to exist.
    pub fn config(&self) -> &Path {
        self.config.as_deref().unwrap_or(Path::new(DEFAULT_CONFIG))
    }

    /// The state folder of the coordinator.
    pub fn state_dir(&self) -> Result<PathBuf, ServeError> {
        match &self.state_dir {
            Some(named) => Ok(named.clone()),
            None => Ok(state_dir(read_config(self.config.as_deref())?.state_dir)),
        }
    }
}

/// The folder with the credentials for the coordinators' etcd. `config` is the configuration file.
pub fn etcd_credentials(config: &Path) -> PathBuf {
    config.with_file_name("etcd")
}

/// Returns the coordinators' etcd. `configuration` is the content of the configuration file.
/// Returns `None` if this content names no etcd, or is invalid.
pub fn store_of(configuration: &str) -> Option<EtcdUrl> {
    toml::from_str::<ConfigFile>(configuration).ok()?.store
}

/// Returns the coordinator's state folder. `configuration` is the content of the configuration
/// file. Returns `None` if this content is invalid.
pub fn state_dir_of(configuration: &str) -> Option<PathBuf> {
    toml::from_str::<ConfigFile>(configuration).ok().map(|file| state_dir(file.state_dir))
}

fn state_dir(configured: Option<PathBuf>) -> PathBuf {
    configured.unwrap_or_else(|| DEFAULT_STATE_DIR.into())
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
struct ConfigFile {
    #[serde(deserialize_with = "listen_setting")]
    listen: Option<SocketAddr>,
    state_dir: Option<PathBuf>,
    store: Option<EtcdUrl>,
    names: Names,
    plans: Option<PathBuf>,
    plans_kubeconfig: Option<PathBuf>,
    catalogue: Option<String>,
    catalogue_sha256: Option<Checksum>,
    on_node: Option<NodeName>,
    alerts: Option<Prometheus>,
    hooks: HookTargets,
    hook_urls: HookUrls,
    taint_not_raised: Option<bool>,
    #[serde(deserialize_with = "listen_setting")]
    metrics_listen: Option<SocketAddr>,
    #[serde(deserialize_with = "destinations")]
    notify: Vec<notify::Table>,
    #[serde(deserialize_with = "listen_setting")]
    page_listen: Option<SocketAddr>,
    page_url: Option<String>,
    page_certificate: Option<PathBuf>,
    page_key: Option<PathBuf>,
}

fn destinations<'de, D: Deserializer<'de>>(sections: D) -> Result<Vec<notify::Table>, D::Error> {
    list(
        sections,
        "a list of destinations. Hint: Write [[notify]], with double brackets, above each destination",
    )
}

/// The source of `UpgradePlan`s.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PlansSource {
    Folder(PathBuf),
    /// The `UpgradePlan` objects in a cluster. The value is the path of the cluster's kubeconfig.
    Cluster(PathBuf),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Settings {
    /// The path of the configuration file. The file may be missing.
    pub(super) config: PathBuf,
    pub(super) listen: SocketAddr,
    pub(super) state_dir: PathBuf,
    /// The etcd that the coordinators share; `None` if the store is in the state folder.
    pub(super) store: Option<EtcdUrl>,
    /// The time for which a lease lasts without renewal, in milliseconds.
    pub(super) lease_ttl: u32,
    /// The source of `UpgradePlan`s; `None` if no source is configured.
    pub(super) plans: Option<PlansSource>,
    pub(super) catalogue: Option<CatalogueSource>,
    /// The node on which the coordinator runs. `None` if the configuration names no node.
    pub(super) on_node: Option<NodeName>,
    /// The Prometheus server whose alerts delay rollouts.
    pub(super) alerts: Option<Prometheus>,
    /// The hooks that `UpgradePlan` documents may use.
    pub(super) hooks: Hooks,
    /// Whether Liftlock taints the nodes that it has not upgraded yet.
    pub(super) taint_not_raised: bool,
    /// The address at which Prometheus reads metrics, if it is configured.
    pub(super) metrics_listen: Option<SocketAddr>,
    /// The destinations of notifications about rollouts.
    pub(super) notify: Vec<Destination>,
    /// The web page, if the coordinator serves one.
    pub(super) page: Option<PageSettings>,
    names: Vec<String>,
}

impl Settings {
    pub(super) fn of(options: ServeOptions) -> Result<Self, ServeError> {
        let file = read_config(options.config.as_deref())?;
        let names = if options.names.is_empty() { file.names.0 } else { options.names };
        let mut names: Vec<String> = names.iter().map(|name| bare(name).to_owned()).collect();
        if names.is_empty() {
            names.extend(host_name());
        }
        let state_dir = state_dir(options.state_dir.or(file.state_dir));
        // `--catalogue` overrides the catalogue in the configuration file. The checksum in that
        // file belongs to the overridden catalogue, so ignore it too.
        let (catalogue, sha256) = match options.catalogue {
            Some(catalogue) => (Some(catalogue), options.catalogue_sha256),
            None => (file.catalogue, options.catalogue_sha256.or(file.catalogue_sha256)),
        };
        let catalogue = catalogue_source(catalogue.as_deref(), sha256, &state_dir)?;
        // If `--plans` or `--plans-kubeconfig` is given on the command line, ignore the
        // configuration file's values for both settings.
        let plans = match (options.plans, options.plans_kubeconfig) {
            (None, None) => plans_source(file.plans, file.plans_kubeconfig)?,
            (folder, kubeconfig) => plans_source(folder, kubeconfig)?,
        };
        let path = options.config.unwrap_or_else(|| DEFAULT_CONFIG.into());
        let alerts = file.alerts.map(Prometheus::checked).transpose();
        let config = |why| ServeError::Config { path: path.clone(), why };
        let alerts = alerts.map_err(config)?;
        let targets = file.hooks.checked(&path).map_err(config)?;
        let hooks = Hooks { targets, urls: file.hook_urls, socket: options.hook_socket };
        let notify = notify::checked(file.notify).map_err(config)?;
        let page = PageSettings::of(file.page_listen, file.page_url, file.page_certificate, file.page_key);
        let page = page.map_err(config)?;
        Ok(Self {
            config: path,
            listen: options.listen.or(file.listen).unwrap_or_else(|| default_listen(&names)),
            state_dir,
            store: options.store.or(file.store),
            lease_ttl: options.lease_ttl.map_or(LEASE_TTL_MS, |seconds| seconds.saturating_mul(1000)),
            plans,
            catalogue,
            on_node: options.on_node.or(file.on_node),
            alerts,
            hooks,
            taint_not_raised: file.taint_not_raised.unwrap_or(true),
            metrics_listen: file.metrics_listen,
            notify,
            page,
            names,
        })
    }

    /// Returns the name that notifications use for this machine. This is the first configured name
    /// or, if no name is configured, the host name.
    pub(super) fn name(&self) -> String {
        self.names.first().cloned().unwrap_or_else(|| "an unnamed machine".to_owned())
    }

    /// The names in the server's certificate: the configured names, the address on which the server
    /// listens, and the local names of this machine.
    pub(super) fn names(&self, bound: SocketAddr) -> Vec<String> {
        let bound = (!bound.ip().is_unspecified()).then(|| bound.ip().to_string());
        let local = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
        let mut names: Vec<String> = Vec::new();
        for name in self.names.iter().cloned().chain(bound).chain(local) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        names
    }

    /// Returns the URL at which agents reach the coordinator. Its host is the first name in the
    /// server's certificate. Its port comes from `bound`, the address on which the coordinator
    /// listens. With etcd, any of the configured names may lead, so the URL lists them all.
    pub(super) fn url(&self, bound: SocketAddr) -> String {
        let listed = |(position, name): &(usize, String)| {
            *position == 0 || (self.store.is_some() && self.names.contains(name))
        };
        let urls = self.names(bound).into_iter().enumerate().filter(listed).map(|(_, name)| {
            let host = if name.parse::<Ipv6Addr>().is_ok() { format!("[{name}]") } else { name };
            format!("https://{host}:{}", bound.port())
        });
        urls.collect::<Vec<_>>().join(",")
    }

    /// Returns the URL at which commands on this machine reach the coordinator that leads.
    pub(super) fn url_from_here(&self, bound: SocketAddr) -> String {
        let (local, all) = (local_url(bound), self.url(bound));
        match self.store {
            None => local,
            Some(_) if all.split(',').any(|url| url == local) => all,
            Some(_) => format!("{local},{all}"),
        }
    }
}

/// Listens on IPv6 only if agents are told to use it, because the machine's firewall may cover only
/// IPv4. Linux passes IPv4 connections to `[::]` too.
fn default_listen(names: &[String]) -> SocketAddr {
    if names.iter().any(|name| name.parse::<Ipv6Addr>().is_ok()) {
        (Ipv6Addr::UNSPECIFIED, DEFAULT_PORT).into()
    } else {
        (Ipv4Addr::UNSPECIFIED, DEFAULT_PORT).into()
    }
}

/// Returns the URL at which clients on this machine reach the coordinator. `bound` is the address
/// on which the coordinator listens.
fn local_url(bound: SocketAddr) -> String {
    let address = match bound.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    format!("https://{}", SocketAddr::new(address, bound.port()))
}

/// Reads the given configuration file. If none is given, reads the default file, which may be
/// missing.
fn read_config(named: Option<&Path>) -> Result<ConfigFile, ServeError> {
    let path = named.unwrap_or(Path::new(DEFAULT_CONFIG));
    let failed = |why: String| ServeError::Config { path: path.to_owned(), why };
    match files::read(path)? {
        Some(text) => toml::from_str(&text).map_err(|error| failed(toml_error(error))),
        None if named.is_none() => Ok(ConfigFile::default()),
        None => Err(failed("the file does not exist".to_owned())),
    }
}

/// The source of `UpgradePlan`s. Only one of `folder` and `kubeconfig` may be set.
fn plans_source(
    folder: Option<PathBuf>,
    kubeconfig: Option<PathBuf>,
) -> Result<Option<PlansSource>, ServeError> {
    match (folder, kubeconfig) {
        (None, None) => Ok(None),
        (Some(folder), None) => Ok(Some(PlansSource::Folder(folder))),
        (None, Some(kubeconfig)) => Ok(Some(PlansSource::Cluster(kubeconfig))),
        (Some(folder), Some(kubeconfig)) => Err(ServeError::Plans { folder, kubeconfig }),
    }
}

fn catalogue_source(
    named: Option<&str>,
    sha256: Option<Checksum>,
    state_dir: &Path,
) -> Result<Option<CatalogueSource>, ServeError> {
    let Some(named) = named else {
        return if sha256.is_some() { Err(ServeError::NoCatalogue) } else { Ok(None) };
    };
    let refused = |why: &str| Err(ServeError::Catalogue { named: shown_url(named), why: why.to_owned() });
    let is_path = !named.contains("://");
    match sha256 {
        None if is_path => Ok(Some(CatalogueSource::File(named.into()))),
        Some(_) if is_path => refused(
            "this is a file path, but the setting `catalogue-sha256` works only with an https URL. Hint: To \
             use the file, remove `catalogue-sha256`",
        ),
        None => refused(
            "a URL needs a checksum to verify the download. Hint: Set `catalogue-sha256` to the checksum \
             that `sha256sum` prints for the file",
        ),
        Some(sha256) => match named.parse::<Uri>() {
            Ok(url) if url.scheme() == Some(&Scheme::HTTPS) => {
                let copy = state_dir.join("catalogue.toml");
                Ok(Some(CatalogueSource::Fetched(Fetched { url, sha256, copy })))
            }
            _ => refused("the value is neither a file path nor a valid https URL"),
        },
    }
}

/// Returns the hostname of the coordinator's machine. By default, the coordinator uses this
/// hostname as its name.
pub fn host_name() -> Option<String> {
    nix::unistd::gethostname().ok()?.into_string().ok()
}

#[cfg(test)]
mod tests {
    use liftlock_testing::assert_fails;

    use super::*;

    fn settings(file: &str, options: ServeOptions) -> Result<Settings, ServeError> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("coordinator.toml");
        files::write(&path, file).unwrap();
        Settings::of(ServeOptions { config: Some(path), ..options })
    }

    /// Flags take precedence over the configuration file, and the file takes precedence over the
    /// defaults.
    #[test]
    fn flags_take_precedence_over_the_configuration_file() {
        let file = "listen = \"10.0.0.5:1\"\nstate-dir = \"/srv/liftlock\"\nnames = [\"lift.example\"]\nplans = \"/srv/plans\"\n\
                    catalogue = \"/srv/catalogue.toml\"\non-node = \"w3\"\n";
        let from_file = settings(file, ServeOptions::default()).unwrap();
        assert_eq!(from_file.listen, "10.0.0.5:1".parse().unwrap());
        assert_eq!(from_file.state_dir, Path::new("/srv/liftlock"));
        assert_eq!(from_file.plans, Some(PlansSource::Folder("/srv/plans".into())));
        assert_eq!(from_file.catalogue, Some(CatalogueSource::File("/srv/catalogue.toml".into())));
        assert_eq!(from_file.on_node, "w3".parse().ok());
        let flags = ServeOptions {
            listen: Some("127.0.0.1:2".parse().unwrap()),
            names: vec!["other.example".to_owned()],
            catalogue: Some("/other.toml".into()),
            plans_kubeconfig: Some("/etc/liftlock/plans.kubeconfig".into()),
            ..ServeOptions::default()
        };
        let both = settings(file, flags).unwrap();
        assert_eq!(both.plans, Some(PlansSource::Cluster("/etc/liftlock/plans.kubeconfig".into())));
        assert_eq!((both.listen.port(), both.names[0].as_str()), (2, "other.example"));
        assert_eq!(both.catalogue, Some(CatalogueSource::File("/other.toml".into())));
        let neither = settings("", ServeOptions::default()).unwrap();
        assert_eq!(neither.listen, "0.0.0.0:7443".parse().unwrap());
        assert_eq!(neither.catalogue, None);
    }

    #[test]
    fn coordinator_with_an_ipv6_address_listens_on_ipv6() {
        for (file, listen) in [
            ("names = ['fd00::11']", "[::]:7443"),
            ("names = ['lift.example', '[fd00::11]']", "[::]:7443"),
            ("names = ['10.0.0.1']", "0.0.0.0:7443"),
            ("names = ['fd00::11']\nlisten = '0.0.0.0:1'", "0.0.0.0:1"),
        ] {
            assert_eq!(settings(file, ServeOptions::default()).unwrap().listen.to_string(), listen, "{file}");
        }
    }

    #[test]
    fn configuration_error_shows_the_line_number() {
        assert_fails(settings("listen = 7443\n", ServeOptions::default()), &["coordinator.toml", "line 1"]);
        assert_fails(settings("lisen = \"0.0.0.0:1\"\n", ServeOptions::default()), &["lisen"]);
        for (file, how) in [
            ("page-listen = \"localhost:7444\"\n", "Write it as IP:PORT"),
            ("metrics-listen = \":9090\"\n", "Write it as IP:PORT"),
            ("names = \"lift.example\"\n", "a list, such as [\"liftlock.example\"]"),
            ("[notify]\nname = \"chat\"\n", "Write [[notify]]"),
        ] {
            assert_fails(settings(file, ServeOptions::default()), &["line 1", how]);
        }
        let missing = ServeOptions { config: Some("/nowhere/at/all.toml".into()), ..ServeOptions::default() };
        assert_fails(Settings::of(missing), &["the file does not exist"]);
    }

    #[test]
    fn incomplete_or_invalid_settings_of_the_web_page_are_refused() {
        let page = |file: &str| settings(file, ServeOptions::default()).map(|settings| settings.page);
        assert_eq!(page("").unwrap(), None);
        let listen = "page-listen = \"0.0.0.0:7444\"\n";
        let own = page(&format!("{listen}page-url = \"https://Upgrades.example:443/\"\n")).unwrap().unwrap();
        assert_eq!((own.url.as_deref(), own.certificate), (Some("https://upgrades.example"), None));
        for (file, why) in [
            ("page-url = \"https://upgrades.example\"\n".to_owned(), "need `page-listen`, which is missing"),
            (format!("{listen}page-key = \"/etc/key.pem\"\n"), "Set both or neither"),
            (format!("{listen}page-url = \"upgrades.example\"\n"), "Write it as https://HOST"),
            (format!("{listen}page-url = \"https://upgrades.example/a\"\n"), "without a path"),
        ] {
            assert_fails(page(&file), &[why]);
        }
    }

    #[test]
    fn coordinator_cannot_read_plans_from_both_a_folder_and_a_cluster() {
        let file = "plans = \"/srv/plans\"\nplans-kubeconfig = \"/srv/kubeconfig\"\n";
        assert_fails(settings(file, ServeOptions::default()), &["/srv/plans", "/srv/kubeconfig"]);
        let file = "plans-kubeconfig = \"/srv/kubeconfig\"\n";
        let cluster = Some(PlansSource::Cluster("/srv/kubeconfig".into()));
        assert_eq!(settings(file, ServeOptions::default()).unwrap().plans, cluster);
    }

    /// If the catalogue is a URL, it must use HTTPS and have a checksum. If the catalogue is a
    /// local file, it must not have a checksum.
    #[test]
    fn catalogue_url_requires_https_and_a_checksum() {
        let given = |catalogue: &str, sha256: Option<&str>| {
            let sha256 = sha256.map_or_default(|hex| format!("catalogue-sha256 = \"{hex}\"\n"));
            settings(&format!("catalogue = \"{catalogue}\"\n{sha256}"), ServeOptions::default())
        };
        let url = "https://lists.example/catalogue.toml";
        let sha256 = Checksum::of(b"");
        let hex = sha256.to_string().to_ascii_uppercase();
        let Some(CatalogueSource::Fetched(fetched)) = given(url, Some(&hex)).unwrap().catalogue else {
            panic!()
        };
        assert_eq!((fetched.url.to_string().as_str(), fetched.sha256), (url, sha256));
        assert_eq!(fetched.copy, Path::new("/var/lib/liftlock-coordinator/catalogue.toml"));
        for (catalogue, sha256, why) in [
            (url, None, "needs a checksum"),
            (url, Some("abc"), "is not a SHA-256"),
            ("http://lists.example/catalogue.toml", Some(hex.as_str()), "nor a valid https URL"),
            ("/etc/liftlock/catalogue.toml", Some(&hex), "works only with an https URL"),
        ] {
            assert_fails(given(catalogue, sha256), &[why]);
        }
    }

    #[test]
    fn catalogue_checksum_is_refused_if_no_catalogue_is_configured() {
        let file = format!("catalogue-sha256 = \"{}\"\n", Checksum::of(b""));
        let error = settings(&file, ServeOptions::default()).unwrap_err().to_string();
        let expected = "the setting `catalogue-sha256` needs the setting `catalogue`, which is missing";
        assert!(error.starts_with(expected), "{error}");
    }

    #[test]
    fn certificate_contains_each_name_of_the_coordinator_once() {
        let named = ServeOptions { names: vec!["localhost".to_owned()], ..ServeOptions::default() };
        let settings = settings("", named).unwrap();
        assert_eq!(settings.names("0.0.0.0:1".parse().unwrap()), ["localhost", "127.0.0.1", "::1"]);
        let bound = settings.names("10.0.0.5:1".parse().unwrap());
        assert_eq!(bound, ["localhost", "10.0.0.5", "127.0.0.1", "::1"]);
    }

    #[test]
    fn url_for_agents_uses_the_first_configured_host_name() {
        for (name, url) in [
            ("lift.example", "https://lift.example:7443"),
            ("10.0.0.5", "https://10.0.0.5:7443"),
            ("fd00::5", "https://[fd00::5]:7443"),
            ("[fd00::5]", "https://[fd00::5]:7443"),
            ("lift.example.", "https://lift.example:7443"),
        ] {
            let names = vec![name.to_owned(), "other.example".to_owned()];
            let settings = settings("", ServeOptions { names, ..ServeOptions::default() }).unwrap();
            assert_eq!(settings.url("0.0.0.0:7443".parse().unwrap()), url);
        }
    }

    #[test]
    fn local_url_replaces_a_wildcard_address_with_the_loopback_address() {
        let url = |address: &str| local_url(address.parse().unwrap());
        assert_eq!(url("0.0.0.0:7443"), "https://127.0.0.1:7443");
        assert_eq!(url("[::]:7443"), "https://[::1]:7443");
        assert_eq!(url("10.0.0.5:7443"), "https://10.0.0.5:7443");
    }
}
