//! The kubelet's effective settings: its flags, its configuration file and its drop-in files. No
//! other module works them out.

mod unit;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{Commands, Files, Host, HostError, HostResult, Layout};
use serde_json::Value;

use crate::edits::{KUBELET_CONFIGURATION, kubelet_settings_after_upgrade};
use crate::{flags, yaml};

/// The source of a setting that comes from the cluster-wide configuration.
pub const CLUSTER_CONFIG_SOURCE: &str = "the ConfigMap kubelet-config";

/// What the kubelet starts with.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The program and its arguments. Empty if the machine has no kubelet.
    pub command: Vec<String>,
    /// The file of each word of `command`.
    files: Vec<Utf8PathBuf>,
    /// The parts of the configuration. Later ones override earlier ones, and flags override all.
    pub layers: Vec<Layer>,
}

/// A part of the kubelet's configuration.
#[derive(Debug, Clone)]
pub struct Layer {
    /// A file, or [`CLUSTER_CONFIG_SOURCE`].
    pub source: Utf8PathBuf,
    /// The fields of a `KubeletConfiguration`.
    pub fields: Value,
}

impl Settings {
    /// The settings for a restart at this moment. Fails if systemd does not answer, or if a
    /// configuration file cannot be parsed.
    pub async fn now(host: &Host) -> HostResult<Self> {
        let mut settings = Self::default();
        settings.read(host.files.as_ref(), &host.layout, host.commands.as_ref()).await?;
        Ok(settings)
    }

    /// Like [`Self::now`], but after an error the parts that could not be read stay as they were.
    pub async fn read(
        &mut self,
        files: &dyn Files,
        layout: &Layout,
        commands: &dyn Commands,
    ) -> HostResult<()> {
        let words = unit::command_line(files, layout, commands).await?;
        (self.command, self.files) = words.into_iter().map(|word| (word.text, word.file)).unzip();
        let mut paths = Vec::from_iter(self.flag("config").map(Utf8PathBuf::from));
        if let Some(folder) = self.flag("config-dir").map(Utf8Path::new) {
            let below = files.files_below(&layout.at(folder.as_str())).await?.into_iter();
            paths.extend(below.filter(|file| file.extension() == Some("conf")).map(|file| folder.join(file)));
        }
        let mut layers = Vec::new();
        for source in paths {
            let Some(text) = files.read(&layout.at(source.as_str())).await? else { continue };
            let fields: Value = yaml::parse(source.as_str(), &text)?;
            if !fields.is_object() && !fields.is_null() {
                let why = "it is not a KubeletConfiguration".to_owned();
                return Err(HostError::Malformed { what: format!("cannot parse {source}"), why });
            }
            layers.push(Layer { source, fields });
        }
        self.layers = layers;
        Ok(())
    }

    /// The settings after kubeadm has rewritten its configuration file, if the kubelet uses this
    /// file. While no API server answers, the file counts as it is: other gates report that.
    pub async fn after_upgrade(host: &Host) -> HostResult<Self> {
        let mut settings = Self::now(host).await?;
        if settings.layers.first().is_some_and(|layer| layer.source == KUBELET_CONFIGURATION)
            && let Ok(Some((cluster, own))) = kubelet_settings_after_upgrade(host).await
        {
            let rewritten = [(CLUSTER_CONFIG_SOURCE, cluster), (KUBELET_CONFIGURATION, own)];
            settings
                .layers
                .splice(..1, rewritten.map(|(source, fields)| Layer { source: source.into(), fields }));
        }
        Ok(settings)
    }

    /// Each flag, and the file that sets it.
    pub fn flags(&self) -> impl Iterator<Item = (flags::Flag<'_>, &Utf8Path)> {
        flags::parse(&self.command).filter_map(|flag| {
            let file = self.files.get(flag.words.start)?;
            Some((flag, file.as_path()))
        })
    }

    /// The last value of a flag. `name` has no dashes.
    pub fn flag(&self, name: &str) -> Option<&str> {
        self.flags().filter(|(flag, _)| flag.name == name).last()?.0.value
    }

    /// The value of a setting that is both a flag and a field, and where it comes from. `None` if
    /// the kubelet uses its default.
    pub fn value(&self, flag: &str, field: &str) -> Option<(String, &Utf8Path)> {
        let by_flag = self.flags().filter(|(one, _)| one.name == flag).last();
        by_flag.map(|(flag, file)| (flag.value.unwrap_or("true").to_owned(), file)).or_else(|| {
            self.layers.iter().rev().find_map(|Layer { source, fields }| match fields.get(field)? {
                Value::Null => None,
                Value::String(text) => (!text.is_empty()).then(|| (text.clone(), source.as_path())),
                other => Some((other.to_string(), source.as_path())),
            })
        })
    }

    /// The folder with the kubelet's state.
    pub fn root_dir(&self) -> &str {
        self.flag("root-dir").unwrap_or("/var/lib/kubelet")
    }

    /// The name of each feature gate that is set, and where it is set.
    pub fn feature_gates(&self) -> Vec<(&str, &Utf8Path)> {
        let mut found = Vec::new();
        for Layer { source, fields } in &self.layers {
            let gates = fields.get("featureGates").and_then(Value::as_object).into_iter().flatten();
            found.extend(gates.map(|(gate, _)| (gate.as_str(), source.as_path())));
        }
        for (flag, file) in self.flags().filter(|(flag, _)| flag.name == "feature-gates") {
            let gates = flag.value.unwrap_or_default().split(',').filter_map(|gate| gate.split_once('='));
            found.extend(gates.map(|(gate, _)| (gate.trim(), file)));
        }
        found
    }
}

/// The names of the flags in a file such as `kubeadm-flags.env`.
pub fn flags_in_environment_file(text: &str) -> Vec<String> {
    let values = unit::assignments(text).into_iter().map(|(_, value)| value).collect::<Vec<_>>().join(" ");
    let words: Vec<String> = values.split_whitespace().map(str::to_owned).collect();
    flags::parse(&words).map(|flag| flag.name).collect()
}

#[cfg(test)]
mod tests {
    use liftlock_model::{Shape, Twin};

    use super::*;

    fn with(files: &[(&str, &str)]) -> Settings {
        let version = "v1.30.4".parse().unwrap();
        let twin = Twin::new(Shape { control_planes: 1, workers: 1, version, offered: version });
        for (path, text) in files {
            twin.world().change("w1", |machine| machine.disk.put(*path, *text, 0o600));
        }
        let host = twin.host("w1");
        twin.drive(Settings::after_upgrade(&host)).done().unwrap().unwrap()
    }

    fn swap(files: &[(&str, &str)]) -> Option<String> {
        with(files).value("fail-swap-on", "failSwapOn").map(|(value, file)| format!("{value} in {file}"))
    }

    #[test]
    fn later_file_overrides_an_earlier_one_and_the_last_flag_overrides_all() {
        let mut files = vec![
            ("/etc/default/kubelet", "KUBELET_EXTRA_ARGS=\"--config-dir /etc/kubelet.d\"\n"),
            ("/etc/kubelet.d/10-swap.conf", "failSwapOn: true\n"),
            ("/etc/kubelet.d/20-swap.conf", "failSwapOn: false\nfeatureGates: {NodeSwap: true}\n"),
            ("/etc/kubelet.d/30-swap.conf.bak", "failSwapOn: true\n"),
        ];
        assert_eq!(swap(&files).unwrap(), "false in /etc/kubelet.d/20-swap.conf");
        assert_eq!(with(&files).feature_gates(), [("NodeSwap", "/etc/kubelet.d/20-swap.conf".into())]);
        files[0].1 = "KUBELET_EXTRA_ARGS=--config-dir=/etc/kubelet.d --fail-swap-on=false --fail-swap-on\n";
        assert_eq!(swap(&files).unwrap(), "true in /etc/default/kubelet");
    }

    #[test]
    fn only_files_that_the_unit_uses_count() {
        let flag = "KUBELET_EXTRA_ARGS=--fail-swap-on=false\n";
        assert_eq!(swap(&[("/etc/sysconfig/kubelet", flag)]), None);
        let own_drop_in =
            "[Service]\nEnvironmentFile=/etc/kubelet.env\nExecStart=\nExecStart=/opt/kubelet $ARGS\n";
        let files = [
            ("/etc/default/kubelet", flag),
            ("/etc/systemd/system/kubelet.service.d/10-kubeadm.conf", own_drop_in),
            ("/etc/kubelet.env", "ARGS=--config=/etc/kubelet.yaml\n"),
            ("/etc/kubelet.yaml", "failSwapOn: true\n"),
        ];
        assert_eq!(swap(&files).unwrap(), "true in /etc/kubelet.yaml");
    }

    #[test]
    fn flags_behind_a_wrapper_come_from_the_process() {
        let version = "v1.30.4".parse().unwrap();
        let twin = Twin::new(Shape { control_planes: 1, workers: 1, version, offered: version });
        twin.world().change("w1", |machine| {
            let wrapper = "[Service]\nExecStart=\nExecStart=/usr/local/bin/start-kubelet\n";
            machine.disk.put("/etc/systemd/system/kubelet.service.d/99.conf", wrapper, 0o644);
            let process = format!("/proc/{}/cmdline", machine.kubelet.unwrap().pid);
            machine.disk.put(process.as_str(), "kubelet\0--root-dir\0/srv/k\0", 0o444);
        });
        let host = twin.host("w1");
        assert_eq!(twin.drive(Settings::after_upgrade(&host)).done().unwrap().unwrap().root_dir(), "/srv/k");
    }
}
