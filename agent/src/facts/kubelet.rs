//! Reads the flags and the configuration file with which a kubelet is started. The flags can come
//! from several files.

use std::collections::BTreeMap;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{Host, HostError, HostResult};
use liftlock_agent_node::edits::{KUBELET_CONFIGURATION, kubelet_settings_after_upgrade};
use liftlock_agent_node::kubeadm_config::normalize_flag_name;
use liftlock_agent_node::yaml;
use liftlock_proto::v1::{FileSetting, KubeconfigFacts, KubeletFacts};
use serde::Deserialize;
use serde_json::Value;

use super::or_unread;

/// The files with the kubelet's flags. kubeadm writes the first file. Administrators edit the
/// second file on Debian, and the third file on Red Hat.
const FLAG_FILES: [&str; 3] =
    ["/var/lib/kubelet/kubeadm-flags.env", "/etc/default/kubelet", "/etc/sysconfig/kubelet"];

/// The folders in which systemd looks for the kubelet's unit. On some systems, /lib is a link to
/// /usr/lib. So the agent skips /lib if it has already found the kubelet's drop-in files in
/// /usr/lib.
const UNIT_FOLDERS: [&str; 3] = ["/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];

/// The text that is reported as a setting's source if the setting comes from the cluster-wide
/// kubelet configuration. For other settings, the source is usually a file's path.
const CLUSTER_CONFIG_SOURCE: &str = "the ConfigMap kubelet-config";

/// Collects facts about the flags and the configuration of this node's kubelet.
pub(crate) async fn kubelet(host: &Host) -> KubeletFacts {
    or_unread(read(host).await, |facts| &mut facts.unread)
}

/// The API server that the kubelet uses.
pub(crate) async fn kubelet_kubeconfig(host: &Host) -> KubeconfigFacts {
    let found = server(host).await.map(|server| KubeconfigFacts { server, ..KubeconfigFacts::default() });
    or_unread(found, |facts| &mut facts.unread)
}

/// A flag with its value, and the file that sets it.
struct Flag {
    name: String,
    value: String,
    file: Utf8PathBuf,
}

/// What the kubelet starts with after the upgrade.
pub(super) struct Settings {
    flags: Vec<Flag>,
    layers: Vec<Layer>,
}

impl Settings {
    pub(super) async fn read(host: &Host) -> HostResult<Self> {
        let mut settings = Self { flags: Vec::new(), layers: Vec::new() };
        let mut files = flag_files(host).await?;
        for next in 0.. {
            let Some(file) = files.get(next).cloned() else { break };
            // Ignore a missing file, as the kubelet's systemd unit does.
            let text = host.files.read(&host.layout.at(file.as_str())).await?.unwrap_or_default();
            let text = String::from_utf8_lossy(&text);
            let given = flags_in(&text).into_iter();
            settings.flags.extend(given.map(|(name, value)| Flag { name, value, file: file.clone() }));
            for named in text.lines().filter_map(|line| line.trim().strip_prefix("EnvironmentFile=")) {
                let named = Utf8PathBuf::from(named.trim_start_matches('-'));
                if named.is_absolute() && !files.contains(&named) {
                    files.push(named);
                }
            }
        }
        let path =
            settings.flag("--config").filter(|path| path.starts_with('/')).unwrap_or(KUBELET_CONFIGURATION);
        settings.layers = layers(host, path.into(), settings.flag("--config-dir")).await?;
        Ok(settings)
    }

    /// The last value of a flag.
    pub(super) fn flag(&self, name: &str) -> Option<&str> {
        self.flags.iter().rfind(|flag| flag.name == name).map(|flag| flag.value.as_str())
    }

    /// The value of a setting that is both a flag and a text field, and where it comes from.
    pub(super) fn text(&self, flag: &str, field: &str) -> Option<(&str, &Utf8Path)> {
        let by_flag = self.flags.iter().rfind(|one| one.name == flag).map(|one| (&*one.value, &*one.file));
        by_flag.or_else(|| {
            self.layers.iter().rev().find_map(|layer| {
                let value =
                    layer.configuration.others.get(field)?.as_str().filter(|text| !text.is_empty())?;
                Some((value, &*layer.source))
            })
        })
    }
}

async fn read(host: &Host) -> HostResult<KubeletFacts> {
    let settings = Settings::read(host).await?;
    let (Settings { flags, layers }, value) = (&settings, |name: &str| settings.flag(name));
    let setting = |name: &str, file: &Utf8Path| FileSetting { name: name.to_owned(), file: file.to_string() };
    let gates_of = |layer: &Layer| {
        let gates = layer.configuration.feature_gates.keys();
        gates.map(|gate| setting(gate, &layer.source)).collect::<Vec<_>>()
    };
    let mut feature_gates: Vec<FileSetting> = layers.iter().flat_map(gates_of).collect();
    let last = |setting: fn(&Configuration) -> Option<bool>| {
        layers.iter().rev().find_map(|layer| setting(&layer.configuration))
    };
    for flag in flags.iter().filter(|flag| flag.name == "--feature-gates") {
        let gates = flag.value.split(',').filter_map(|gate| gate.split_once('='));
        feature_gates.extend(gates.map(|(gate, _)| setting(gate.trim(), &flag.file)));
    }
    Ok(KubeletFacts {
        unread: String::new(),
        fails_on_swap: value("--fail-swap-on")
            .map_or(last(|configuration| configuration.fail_swap_on) != Some(false), |on| on != "false"),
        starts_on_cgroup_v1: value("--fail-cgroupv1")
            .map_or(last(|configuration| configuration.fail_cgroup_v1) == Some(false), |fails| {
                fails == "false"
            }),
        flags: flags.iter().map(|flag| setting(&flag.name, &flag.file)).collect(),
        feature_gates,
    })
}

/// The paths of all files that may set the kubelet's flags. On a simulated node, the paths are
/// returned without the node's root folder as a prefix.
async fn flag_files(host: &Host) -> HostResult<Vec<Utf8PathBuf>> {
    let mut files: Vec<Utf8PathBuf> = FLAG_FILES.map(Utf8PathBuf::from).into();
    let mut found = false;
    for folder in UNIT_FOLDERS {
        let folder = Utf8Path::new(folder);
        if found && folder.starts_with("/lib") {
            continue;
        }
        let drop_ins = folder.join("kubelet.service.d");
        for name in host.files.list(&host.layout.at(drop_ins.as_str())).await? {
            if Utf8Path::new(&name).extension() == Some("conf") {
                found |= folder.starts_with("/usr/lib");
                files.push(drop_ins.join(name));
            }
        }
        files.push(folder.join("kubelet.service"));
    }
    Ok(files)
}

/// Extracts the flags from a systemd unit, or from a file with lines such as `NAME="--flag=value
/// …"`. Everything that starts with two dashes counts as a flag, unless it is in a comment.
fn flags_in(text: &str) -> Vec<(String, String)> {
    let mut flags = Vec::new();
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        let apart = |c: char| c.is_whitespace() || matches!(c, '"' | '\'');
        let mut words = line.split(apart).filter(|word| !word.is_empty()).peekable();
        while let Some(word) = words.next() {
            // In `Environment="KUBELET_EXTRA_ARGS=--v=2"` the first flag directly follows the
            // variable's name.
            let flag = if word.starts_with("--") {
                Some(word)
            } else {
                word.find("=--").and_then(|at| word.get(at + 1..))
            };
            let Some(flag) = flag else {
                continue;
            };
            let (name, value) = match flag.split_once('=') {
                Some((name, value)) => (name, value),
                None => (flag, words.next_if(|next| !next.starts_with(['-', '$'])).unwrap_or_default()),
            };
            flags.push((normalize_flag_name(name), value.to_owned()));
        }
    }
    flags
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Configuration {
    feature_gates: BTreeMap<String, bool>,
    fail_swap_on: Option<bool>,
    fail_cgroup_v1: Option<bool>,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

/// A part of the kubelet's configuration. Later layers override earlier ones.
struct Layer {
    /// The source of these settings: a file such as `/var/lib/kubelet/config.yaml`, or the
    /// `ConfigMap` kubelet-config.
    source: Utf8PathBuf,
    configuration: Configuration,
}

/// Returns the configuration that the upgraded kubelet will use. It has two parts: the kubelet's
/// configuration file as kubeadm will write it, and the files in the `--config-dir` folder.
async fn layers(host: &Host, path: &Utf8Path, folder: Option<&str>) -> HostResult<Vec<Layer>> {
    let mut layers = Vec::new();
    // Ask the API server for the kubelet's post-upgrade configuration. If no API server answers,
    // use the kubelet's current configuration file instead. Ignore the error, because other gates
    // report an unreachable API server.
    let to_come = if path == KUBELET_CONFIGURATION {
        kubelet_settings_after_upgrade(host).await.ok().flatten()
    } else {
        None
    };
    if let Some((cluster, own)) = to_come {
        layers.push(layer(CLUSTER_CONFIG_SOURCE.into(), cluster)?);
        layers.push(layer(path.to_owned(), own)?);
    } else {
        layers.extend(file(host, path.to_owned()).await?);
    }
    if let Some(folder) = folder.filter(|folder| folder.starts_with('/')).map(Utf8Path::new) {
        let mut names = host.files.list(&host.layout.at(folder.as_str())).await?;
        names.retain(|name| Utf8Path::new(name).extension() == Some("conf"));
        names.sort();
        for name in names {
            layers.extend(file(host, folder.join(name)).await?);
        }
    }
    Ok(layers)
}

async fn file(host: &Host, path: Utf8PathBuf) -> HostResult<Option<Layer>> {
    let Some(text) = host.files.read(&host.layout.at(path.as_str())).await? else { return Ok(None) };
    // Use the same YAML parser as the `edits` module. Both modules then give the same error text
    // for an invalid file, so the coordinator shows the error only once.
    let value = yaml::parse(path.as_str(), &text)?;
    layer(path, value).map(Some)
}

fn layer(source: Utf8PathBuf, value: Value) -> HostResult<Layer> {
    let malformed = |error: serde_json::Error| HostError::Malformed {
        what: format!("cannot parse {source}"),
        why: error.to_string(),
    };
    let configuration = serde_json::from_value(value).map_err(malformed)?;
    Ok(Layer { source, configuration })
}

async fn server(host: &Host) -> HostResult<String> {
    let path = host.layout.kubelet_kubeconfig();
    let what = format!("the kubelet's kubeconfig {path}");
    let malformed =
        |why: &str| HostError::Malformed { what: format!("cannot use {what}"), why: why.to_owned() };
    let text = host.files.read(&path).await?.ok_or_else(|| malformed("it is missing"))?;
    let kubeconfig: Value = yaml::parse(&what, &text)?;
    // A kubeconfig from kubeadm contains exactly one cluster.
    let server = kubeconfig.pointer("/clusters/0/cluster/server").and_then(Value::as_str);
    let server = server.ok_or_else(|| malformed("it contains no API server address"))?;
    Ok(server.trim_end_matches('/').to_owned())
}

#[cfg(test)]
mod tests {
    use liftlock_model::{Shape, Twin};
    use proptest::prelude::*;

    use super::*;

    fn pair(name: &str, value: &str) -> (String, String) {
        (name.to_owned(), value.to_owned())
    }

    #[test]
    fn kubelet_flags_from_kubeadm_are_parsed() {
        let real = include_str!("../../../tests/fixtures/real/files/kubeadm-flags.env/stdout");
        let names: Vec<String> = flags_in(real).into_iter().map(|(name, _)| name).collect();
        assert!(!names.is_empty() && names.iter().all(|name| name.starts_with("--")), "{names:?}");
    }

    #[test]
    fn kubelet_flags_are_parsed_from_environment_files_and_systemd_units() {
        assert_eq!(
            flags_in("KUBELET_EXTRA_ARGS=\"--v=2 --feature-gates=A=true,B=false\"\n# --old=1\n"),
            [pair("--v", "2"), pair("--feature-gates", "A=true,B=false")]
        );
        assert_eq!(flags_in("Environment=\"ARGS=--network-plugin cni\""), [pair("--network-plugin", "cni")]);
        assert_eq!(
            flags_in("ExecStart=/usr/bin/kubelet --config /etc/k.yaml --cloud-config $KUBELET_ARGS"),
            [pair("--config", "/etc/k.yaml"), pair("--cloud-config", "")]
        );
        assert_eq!(flags_in("ARGS=--log_dir=/var/log_dir"), [pair("--log-dir", "/var/log_dir")]);
        assert_eq!(flags_in("EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env\nRestart=always"), []);
    }

    /// A later configuration file overrides an earlier file. Flags override all files.
    #[test]
    fn later_value_of_a_kubelet_setting_overrides_earlier_values() {
        let version = "v1.30.4".parse().unwrap();
        let twin = Twin::new(Shape { control_planes: 1, workers: 1, version, offered: version });
        let put = |path: &str, text: &str| {
            twin.world().change("w1", |machine| machine.disk.put(path, text, 0o600));
        };
        let found = || {
            let host = twin.host("w1");
            twin.drive(kubelet(&host)).done().unwrap()
        };
        put("/etc/default/kubelet", "KUBELET_EXTRA_ARGS=\"--config-dir=/etc/kubelet.d\"\n");
        put("/etc/kubelet.d/10-swap.conf", "failSwapOn: true\n");
        assert!(found().fails_on_swap);
        put("/etc/kubelet.d/20-swap.conf", "failSwapOn: false\nfeatureGates: {NodeSwap: true}\n");
        let KubeletFacts { fails_on_swap, feature_gates, .. } = found();
        assert!(!fails_on_swap, "the last file in the folder counts");
        let gate = ("NodeSwap".to_owned(), "/etc/kubelet.d/20-swap.conf".to_owned());
        assert_eq!(feature_gates, [FileSetting { name: gate.0, file: gate.1 }]);
        put("/etc/sysconfig/kubelet", "KUBELET_EXTRA_ARGS=\"--fail-swap-on=false --fail-swap-on=true\"\n");
        assert!(found().fails_on_swap, "the last flag counts");
    }

    #[test]
    fn kubelet_settings_for_feature_gates_swap_and_cgroups_are_parsed() {
        let text =
            "featureGates: {NodeSwap: true}\nfailSwapOn: false\nfailCgroupV1: false\nstaticPodPath: /x\n";
        let read: Configuration = serde_saphyr::from_str(text).unwrap();
        assert_eq!(read.feature_gates.keys().collect::<Vec<_>>(), ["NodeSwap"]);
        assert_eq!((read.fail_swap_on, read.fail_cgroup_v1), (Some(false), Some(false)));
        let kubeadms = include_str!("../../../tests/fixtures/real/files/kubelet-config.yaml/stdout");
        serde_saphyr::from_str::<Configuration>(kubeadms).unwrap();
    }

    proptest! {
        #[test]
        fn kubelet_flag_parser_accepts_every_quoting_style_and_separator(
            flags in prop::collection::vec(("--[a-z]{1,6}(-[a-z]{1,6})?", "[a-z0-9/][a-zA-Z0-9/=,.:]{0,12}", "[= ]"), 0..6),
            (before, after) in prop::sample::select(vec![("ARGS=\"", "\""), ("ARGS='", "'"), ("ARGS=", ""), ("Environment=\"ARGS=", "\"")]),
            line_end in "\r?\n",
        ) {
            let written: Vec<String> = flags.iter().map(|(name, value, between)| format!("{name}{between}{value}")).collect();
            let text = format!("# --not=this{line_end}{before}{}{after}{line_end}", written.join(" "));
            let expected: Vec<_> = flags.iter().map(|(name, value, _)| pair(name, value)).collect();
            prop_assert_eq!(flags_in(&text), expected);
        }

        #[test]
        fn every_parsed_flag_starts_with_two_dashes(text in "(--|[-= \"'$#\n]|\\PC){0,30}") {
            prop_assert!(flags_in(&text).iter().all(|(name, _)| name.starts_with("--")));
        }
    }
}
