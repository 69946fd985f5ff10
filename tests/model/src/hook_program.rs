//! Simulates the hooks in a node's configuration.

use std::time::Duration;

use liftlock_agent_node::hook_commands::Hooks;

use super::children::{Op, say};
use crate::rules::Action;

/// The path of the program that every simulated hook runs.
pub const PROGRAM: &str = "/usr/local/sbin/hook";

/// The folder that [`PROGRAM`] creates when it runs. This folder is inside the agent's state
/// folder, so a rollback does not have to remove it.
const TRACE: &str = "/var/lib/liftlock/hooked";

/// The argument that makes [`PROGRAM`] fail.
const FAILS: &str = "--fail";

/// A configuration with these hooks. A hook whose name starts with `bad` fails.
pub fn configuration(names: &[&str]) -> Hooks {
    let section = |name: &&str| {
        let argument = if name.starts_with("bad") { FAILS } else { name };
        format!("[{name}]\ncommand = ['{PROGRAM}', '{argument}']\n")
    };
    let text = names.iter().map(section).collect::<Vec<_>>().concat();
    Hooks { file: "/etc/liftlock/agent.toml".into(), commands: toml::from_str(&text).unwrap_or_default() }
}

/// Returns the operations that a simulated hook performs. `args` are the arguments of `env -i`:
/// the environment variables, then the program and its argument.
pub(super) fn script(args: &[&str]) -> Result<Vec<Op>, String> {
    let mut command = args.iter().skip_while(|arg| arg.contains('='));
    match (command.next(), command.next()) {
        (Some(&PROGRAM), Some(&FAILS)) => Err("no".to_owned()),
        (Some(&PROGRAM), _) => Ok(vec![
            say("hooked"),
            Op::Elapse(Duration::from_secs(5)),
            Action::MakeFolder(TRACE.into()).into(),
        ]),
        (other, _) => Err(format!("no such command: {other:?}")),
    }
}
