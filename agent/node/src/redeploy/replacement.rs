//! The `[redeploy]` section of the agent's configuration. It describes how to replace the node's
//! whole operating system. These settings cannot be changed over the network.

use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use jiff::SignedDuration;
use liftlock_agent_host::clean;
use liftlock_agent_host::trees::{Mount, Survey};
use liftlock_agent_host::{Host, HostResult, Layout, Limits};
use liftlock_proto::argv::Argv;
use liftlock_proto::lists::list_setting;
use liftlock_proto::v1::RedeployFacts;
use serde::Deserialize;

use super::key;
use crate::file_trust::untrusted_reason;

/// The default time limit of the command that replaces the system.
const TIME: Duration = Duration::from_hours(1);

/// How long the replacement command may run without printing anything, by default. Unpacking an
/// image can take a long time and produce no output.
const SILENCE: Duration = Duration::from_mins(30);

/// The settings for replacing the whole system of this node.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "RawSettings")]
pub struct Replacement {
    /// The command that replaces the system: the program's absolute path, followed by its
    /// arguments.
    pub command: Argv,
    /// The absolute path of the folder for the exported data. This folder survives the replacement
    /// of the system.
    pub store: Utf8PathBuf,
    /// The paths, besides `store`, that survive the replacement of the system. The agent does not
    /// export them.
    pub keeps: Vec<Utf8PathBuf>,
    /// The file with the age key that encrypts and authenticates the exported data. The path is
    /// absolute.
    pub key_file: Option<Utf8PathBuf>,
    /// The time limits of `command`.
    pub limits: Limits,
}

/// The settings in `[redeploy]` as they are written in the agent's configuration.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct RawSettings {
    #[serde(deserialize_with = "list_setting")]
    command: Argv,
    store: String,
    #[serde(default, deserialize_with = "list_setting")]
    keeps: Vec<String>,
    key_file: Option<String>,
    time_limit: Option<SignedDuration>,
    silence_limit: Option<SignedDuration>,
}

impl TryFrom<RawSettings> for Replacement {
    type Error = String;

    fn try_from(raw: RawSettings) -> Result<Self, String> {
        let path = |key: &str, path: &str| clean(path).map_err(|why| format!("in `{key}`, {why}"));
        let limit = |limit: Option<SignedDuration>, usual: Duration| {
            let limit = limit.map_or(Ok(usual), Duration::try_from).ok().filter(|limit| !limit.is_zero());
            limit.ok_or_else(|| {
                "the settings `time-limit` and `silence-limit` must be positive durations, such as '30m'"
                    .to_owned()
            })
        };
        path("command", raw.command.first().map_or_default(String::as_str))?;
        Ok(Self {
            store: path("store", &raw.store)?,
            keeps: raw.keeps.iter().map(|kept| path("keeps", kept)).collect::<Result<_, _>>()?,
            key_file: raw.key_file.map(|file| path("key-file", &file)).transpose()?,
            limits: Limits {
                time: limit(raw.time_limit, TIME)?,
                silence: limit(raw.silence_limit, SILENCE)?,
            },
            command: raw.command,
        })
    }
}

impl Replacement {
    /// The path of the folder for the node's exported files.
    pub fn store(&self, layout: &Layout) -> Utf8PathBuf {
        layout.at(self.store.as_str())
    }

    /// Whether `path` or one of its ancestor folders is listed in the field `keeps`.
    pub fn keeps(&self, path: &Utf8Path) -> bool {
        self.keeps.iter().any(|kept| path.starts_with(kept))
    }

    /// Whether `path` survives when the operating system is replaced. It survives in two cases:
    ///
    /// - The setting `keeps` lists the path or a folder above it.
    /// - The path is on the same mount as the node's saved files, and this mount is not the root
    ///   file system.
    ///
    /// `path` is absolute. On a simulated node, it is not prefixed with the node's root folder.
    pub async fn outlives(&self, host: &Host, path: &Utf8Path) -> HostResult<bool> {
        if self.keeps(path) {
            return Ok(true);
        }
        let (store, path) = (self.store(&host.layout), host.layout.at(path.as_str()));
        let device = async |path: &Utf8Path| HostResult::Ok(host.files.space(path).await?.device);
        let of_store = device(&store).await?;
        if of_store == device(&host.layout.root).await? || of_store != device(&path).await? {
            return Ok(false);
        }
        let (store, path) = (mount(host, store).await?, mount(host, path).await?);
        Ok(store.zip(path).is_some_and(|(store, path)| is_part(&path, &store)))
    }

    /// The command that replaces the node's system. On a simulated node, the path of the program
    /// begins with the node's root folder.
    pub fn argv(&self, layout: &Layout) -> Argv {
        let mut argv = self.command.clone();
        if let Some(program) = argv.first_mut() {
            *program = layout.at(program).into_string();
        }
        argv
    }

    /// Returns the reason why the node's system cannot be replaced now; `None` if no problem was
    /// found.
    pub async fn refusal(&self, host: &Host) -> HostResult<Option<String>> {
        let (files, store, command) = (&host.files, self.store(&host.layout), self.argv(&host.layout));
        let program = Utf8Path::new(command.first().map_or_default(String::as_str));
        if !files.exists(program).await? {
            return Ok(Some(format!(
                "the program {program} is missing. Note: The agent runs it to replace the operating system. \
                 Hint: Install the program"
            )));
        }
        if !files.exists(&store).await? {
            return Ok(Some(format!(
                "the folder {store} is missing. Note: The agent saves this node's files there before it \
                 replaces the operating system. Hint: Mount or create the folder"
            )));
        }
        let root = files.space(&host.layout.root).await?.device;
        if files.space(&store).await?.device == root && !self.keeps(&self.store) {
            return Ok(Some(format!(
                "the folder {store} is on the root file system, which would be erased. Note: The agent \
                 saves this node's files in that folder, so they would be lost. Hint: Put the folder on a \
                 separate file system. Hint: Or, if your `command` under [redeploy] leaves the folder \
                 intact, add the folder to `keeps` in /etc/liftlock/agent.toml"
            )));
        }
        if let Some(why) = untrusted_reason(host.trees.as_ref(), &host.layout, &store).await? {
            return Ok(Some(why));
        }
        if let Some(file) = &self.key_file {
            if file.starts_with(&self.store) {
                return Ok(Some(format!(
                    "the key {file} is in the same folder as the files that it encrypts, so anybody who can \
                     read that folder can decrypt the files. Hint: Put the key into the image of the new \
                     operating system, or on another file system"
                )));
            }
            if let Err(error) = key::read(host, file).await {
                return Ok(Some(error.to_string()));
            }
        }
        let state = host.layout.on_node(&host.layout.state_dir);
        if self.outlives(host, &state).await? {
            return Ok(Some(format!(
                "the agent's state folder {state} must be erased together with the old operating system, \
                 but it would survive. Note: If the folder survives, the agent mistakes the new system for \
                 the old one. Hint: In /etc/liftlock/agent.toml, remove {state} and its parent folders \
                 from `keeps`. Hint: If the state folder is on the same mount as {store}, put {store} on a \
                 separate file system"
            )));
        }
        Ok(None)
    }

    /// Collects the facts that the coordinator needs to plan the replacement of this node's
    /// operating system.
    pub async fn facts(&self, host: &Host) -> HostResult<RedeployFacts> {
        Ok(RedeployFacts {
            command: self.command.clone(),
            store: self.store.to_string(),
            refusal: self.refusal(host).await?.unwrap_or_default(),
        })
    }
}

/// The mount that contains `path`; `None` if the path does not exist.
async fn mount(host: &Host, path: Utf8PathBuf) -> HostResult<Option<Mount>> {
    Ok(host.trees.survey(Survey::at(path)).await?.mount)
}

/// Whether `mount` mounts the same source folder as `of`, or a subfolder of it. The caller must
/// check that both mounts belong to the same file system.
///
/// Comparing file systems alone is not enough. A node in a container mounts many folders from one
/// file system of its host, and only some of them survive when the node's operating system is
/// replaced.
fn is_part(mount: &Mount, of: &Mount) -> bool {
    Utf8Path::new(&mount.root).starts_with(&of.root)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The volume with the saved files survives the replacement of the operating system. If a
    /// subfolder of this volume is mounted at another path, that mount survives too.
    // Invariant: HOST-1
    #[test]
    fn bind_mount_of_a_subfolder_counts_as_part_of_the_same_volume() {
        let mount = |root: &str| Mount {
            point: "/x".to_owned(),
            kind: "ext4".to_owned(),
            source: "/dev/vda".to_owned(),
            root: root.to_owned(),
            created: None,
        };
        let store = mount("/docker/volumes/store/_data");
        assert!(is_part(&mount("/docker/volumes/store/_data/etcd"), &store));
        assert!(is_part(&store, &store));
        assert!(!is_part(&mount("/docker/volumes/w1/_data"), &store), "another folder of the host's disk");
        assert!(is_part(&mount("/etcd"), &mount("/")), "the whole disk is mounted");
    }

    fn read(text: &str) -> Result<Replacement, String> {
        toml::from_str(text).map_err(|error: toml::de::Error| error.to_string())
    }

    #[test]
    fn redeploy_section_has_only_two_required_keys() {
        let text =
            "command = ['/usr/local/sbin/replace-system', '--all']\nstore = '/mnt/persistent/liftlock/'\n";
        let replacement = read(text).unwrap();
        assert_eq!(replacement.store, "/mnt/persistent/liftlock");
        assert_eq!(replacement.limits, Limits { time: TIME, silence: SILENCE });
        let limited = read(&format!("{text}time-limit = '5m'\nkeeps = ['/mnt']\n")).unwrap();
        assert_eq!(limited.limits.time, Duration::from_mins(5));
        assert!(limited.keeps(&limited.store) && !limited.keeps("/mnta".into()));
    }

    #[test]
    fn redeploy_settings_with_relative_paths_or_invalid_time_limits_are_refused() {
        for (text, expected) in [
            ("command = ['replace-system']\nstore = '/mnt'", "replace-system"),
            ("command = []\nstore = '/mnt'", "command"),
            ("command = ['/a']\nstore = '/mnt/../etc'", "`..`"),
            ("command = ['/a']\nstore = '/mnt'\nkeeps = ['data']", "absolute"),
            ("command = ['/a']\nstore = '/mnt'\ntime-limit = '-5m'", "must be positive"),
            ("command = ['/a']\nstore = '/mnt'\nsilence-limit = '0s'", "must be positive"),
            ("command = ['/a']\nstore = '/mnt'\nshell = true", "shell"),
        ] {
            let why = read(text).unwrap_err();
            assert!(why.contains(expected), "{text}: {why}");
        }
    }
}
