//! Simulates the command that replaces a host's whole system.

use std::time::Duration;

use camino::Utf8PathBuf;
use liftlock_agent_host::Limits;
use liftlock_agent_node::redeploy::replacement::Replacement;

use super::children::{Op, say};
use super::machine::Package;
use super::world::World;
use crate::rules::Action;

/// The command that replaces a host's system.
pub const COMMAND: &str = "/usr/local/sbin/replace-system";

/// The folder that survives when a host's operating system is replaced.
pub const PERSISTENT: &str = "/mnt/persistent";

/// The possible behaviours of the simulated command that replaces a host's system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Replacing {
    /// The command succeeds and replaces the host's system.
    #[default]
    Works,
    /// The command fails with exit status 1 before it changes anything.
    Fails,
    /// The command succeeds, but the system is still the same.
    DoesNothing,
}

/// Returns the settings for replacing a node's operating system. The saved files are stored under
/// [`PERSISTENT`].
pub fn replacement() -> Replacement {
    let time = Duration::from_hours(1);
    Replacement {
        command: vec![COMMAND.to_owned()],
        store: Utf8PathBuf::from(PERSISTENT).join("liftlock"),
        keeps: vec![PERSISTENT.into()],
        key_file: None,
        limits: Limits { time, silence: time },
    }
}

pub(super) fn script(replacing: Replacing) -> Vec<Op> {
    let begin = [say("pulling the new system"), Op::Elapse(Duration::from_secs(30))];
    let end = match replacing {
        Replacing::Works => Some(Op::ReplaceSystem),
        Replacing::Fails => Some(Action::Fail("no such image".to_owned()).into()),
        Replacing::DoesNothing => None,
    };
    begin.into_iter().chain(end).collect()
}

/// Replaces a node's whole operating system. Only the folder [`PERSISTENT`] is kept.
pub(super) fn replace(world: &mut World, node: &str) {
    let Some(machine) = world.machine_mut(node) else {
        return;
    };
    let version = machine.unpacked("kubeadm");
    machine.disk.keep_only(PERSISTENT.into());
    machine.install_system();
    machine.boot();
    for folder in ["/etc", "/var/lib", "/var/cache/apt/archives", "/usr/bin", "/usr/local/sbin"] {
        machine.disk.make_folder(folder.into(), 0o755);
    }
    machine.disk.put(COMMAND, "#!", 0o755);
    machine.disk.put("/etc/os-release", "the new system", 0o644);
    if let Some(version) = version {
        machine.packages.values_mut().for_each(|package| *package = Package::held(version));
    }
    machine.page_cache.sync_all();
    world.strike(node, super::Fault::PowerFails);
}
