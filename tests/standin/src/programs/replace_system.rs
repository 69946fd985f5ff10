//! `replace-system`, a stand-in for the operator's command that replaces a host's whole system. The
//! command kills the agent, removes everything except the persistent folder, and installs a new
//! system. The new system has none of the node's data. On the new system, all Kubernetes packages
//! have the same version as the old system's kubeadm. Then the machine reboots, and the test starts
//! the programs of the new system.

use std::fs;

use anyhow::{Context as _, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{Call, out};
use crate::fault::Point;
use crate::node::{NodeTree, PERSISTENT};
use crate::packages::{Dpkg, LISTS, Repository};
use crate::systemd::{Ask, ask};

pub(super) fn replace_system(call: &Call) -> Result<()> {
    out("pulling the new system");
    call.point(&Point::ReplaceStarted, 1)?;
    let dpkg = Dpkg::read(&call.node)?;
    let version = dpkg.get("kubeadm").context("kubeadm is not installed")?.version.clone();
    end_agent(&call.node)?;
    wipe(&call.node)?;
    lay(&call.node, &version)?;
    ask(&call.root, &Ask::Reboot).map(drop)
}

/// Kills the agent.
pub(super) fn end_agent(node: &NodeTree) -> Result<()> {
    let path = node.agent_pid();
    let pid = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    Ok(kill(Pid::from_raw(pid.trim().parse()?), Signal::SIGKILL)?)
}

/// Deletes the node's files. Keeps the persistent folder and `/run`, which has the sockets of the
/// stand-in systemd and container runtime.
fn wipe(node: &NodeTree) -> Result<()> {
    let stays = [node.at(PERSISTENT), node.at("/run")];
    let mut folders = vec![node.root()];
    while let Some(folder) = folders.pop() {
        for entry in folder.read_dir_utf8()? {
            let entry = entry?;
            let path = entry.path();
            if stays.iter().any(|kept| path == kept) {
                continue;
            }
            if stays.iter().any(|kept| kept.starts_with(path)) {
                folders.push(path.to_owned());
            } else if entry.file_type()?.is_dir() {
                fs::remove_dir_all(path)?;
            } else {
                fs::remove_file(path)?;
            }
        }
    }
    Ok(())
}

fn lay(node: &NodeTree, version: &str) -> Result<()> {
    let facts = node.facts()?;
    let repository = Repository::read(&facts.repository)?;
    let program = camino::Utf8PathBuf::try_from(std::env::current_exe()?)?;
    node.lay_system(&program)?;
    node.install(version)?;
    repository.write_index(&node.at(LISTS))?;
    fs::write(node.at("/etc/hostname"), format!("{}\n", facts.name))?;
    fs::write(node.at("/etc/machine-id"), "ffffffffffffffffffffffffffffffff\n")?;
    Ok(fs::write(node.at("/etc/os-release"), "NAME=\"the new system\"\n")?)
}
