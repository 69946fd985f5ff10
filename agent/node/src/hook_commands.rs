//! The hooks of this node: commands that a plan may call. Each hook is a section `[hooks.NAME]` in
//! the agent's configuration. Hooks cannot be configured over the network.

use std::collections::BTreeMap;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::clean;
use liftlock_agent_host::{Host, HostResult};
use liftlock_proto::argv::Argv;
use liftlock_proto::lists::list_setting;
use liftlock_proto::node_hooks::check_name;
use liftlock_proto::v1::HookFacts;
use serde::Deserialize;

use crate::file_trust::untrusted_reason;

/// All hooks of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hooks {
    /// The configuration file that defines the hooks.
    pub file: Utf8PathBuf,
    /// The command of each hook.
    pub commands: HookCommands,
}

/// The command of each hook, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "BTreeMap<String, RawHook>")]
pub struct HookCommands(BTreeMap<String, Argv>);

/// A hook as it is written in the configuration.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct RawHook {
    #[serde(deserialize_with = "list_setting")]
    command: Argv,
}

impl TryFrom<BTreeMap<String, RawHook>> for HookCommands {
    type Error = String;

    fn try_from(raw: BTreeMap<String, RawHook>) -> Result<Self, String> {
        for (name, RawHook { command }) in &raw {
            check_name(name).map_err(|why| why.to_string())?;
            let program = command.first().map_or_default(String::as_str);
            clean(program)
                .map_err(|why| format!("`command` under [hooks.{name}] is invalid. Cause: {why}"))?;
            // A hook is started through `env`. If the program's path contained `=`, `env` would
            // treat the path as a variable assignment.
            if program.contains('=') {
                return Err(format!(
                    "`command` under [hooks.{name}] is invalid. Cause: the program {program:?} has a `=` in \
                     its path. Hint: Move the program to a path without `=`"
                ));
            }
        }
        Ok(Self(raw.into_iter().map(|(name, RawHook { command })| (name, command)).collect()))
    }
}

impl HookCommands {
    /// The command of a hook, exactly as in the configuration.
    pub fn get(&self, name: &str) -> Option<&Argv> {
        self.0.get(name)
    }

    /// The names of all hooks.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }
}

impl Hooks {
    /// Returns a hook's command, or `None` if the configuration has no hook of this name. On a
    /// simulated node, the program's path is prefixed with the node's root folder.
    pub fn argv(&self, name: &str, host: &Host) -> Option<Argv> {
        let mut argv = self.commands.get(name)?.clone();
        if let Some(program) = argv.first_mut() {
            *program = host.layout.at(program).into_string();
        }
        Some(argv)
    }

    /// Returns the reason why a hook's command cannot run now. `None` if no problem was found.
    pub async fn refusal(&self, argv: &Argv, host: &Host) -> HostResult<Option<String>> {
        let program = Utf8Path::new(argv.first().map_or_default(String::as_str));
        if !host.files.exists(program).await? {
            return Ok(Some(format!("the hook's program {program} is missing. Hint: Install the program")));
        }
        match untrusted_reason(host.trees.as_ref(), &host.layout, &self.file).await? {
            Some(why) => Ok(Some(why)),
            None => untrusted_reason(host.trees.as_ref(), &host.layout, program).await,
        }
    }

    /// Lists this node's hooks by name, to be reported to the coordinator. If the agent refuses to
    /// run a hook, the hook's entry says why.
    pub async fn facts(&self, host: &Host) -> HostResult<Vec<HookFacts>> {
        let mut facts = Vec::new();
        for name in self.commands.names() {
            let argv = self.argv(name, host).unwrap_or_default();
            let refusal = self.refusal(&argv, host).await?.unwrap_or_default();
            facts.push(HookFacts { name: name.to_owned(), refusal });
        }
        Ok(facts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<HookCommands, String> {
        toml::from_str(text).map_err(|error: toml::de::Error| error.to_string())
    }

    #[test]
    fn hook_needs_a_valid_name_and_an_absolute_program_path() {
        let hooks = read("[lb-out]\ncommand = ['/usr/local/sbin/lb', '--out; true']\n").unwrap();
        assert_eq!(hooks.get("lb-out").unwrap(), &["/usr/local/sbin/lb", "--out; true"]);
        for (text, part) in [
            ("[x]\ncommand = ['lb']", "absolute"),
            (
                "[x]\ncommand = []",
                "`command` under [hooks.x] is invalid. Cause: \"\" is not an absolute path",
            ),
            ("[x]\ncommand = ['/a/../b']", "`..`"),
            ("[x]\ncommand = ['/a=b']", "has a `=`"),
            ("[X]\ncommand = ['/a']", "is not a hook name"),
            ("[x]\ncommand = ['/a']\nshell = true", "shell"),
        ] {
            let why = read(text).unwrap_err();
            assert!(why.contains(part), "{part}: {why}");
        }
    }
}
