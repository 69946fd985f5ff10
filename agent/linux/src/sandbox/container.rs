//! Builds the files that a container would see: its image, and its mounts. All mounts exist only in
//! the sandbox. Those of the node's folders are read-only, like the folders themselves.

use std::fs;

use anyhow::{Context as _, Result, bail};
use camino::{Utf8Component, Utf8Path, Utf8PathBuf};
use liftlock_agent_host::sandbox::Mount;
use nix::mount::{MsFlags, mount};

/// What the kubelet gives to every pod in the node's network.
const ALWAYS: [&str; 4] = ["/proc", "/dev", "/etc/hosts", "/etc/resolv.conf"];

/// As many symbolic links as Linux follows in one path.
const MAX_LINKS: usize = 40;

/// Returns the container's root folder. What a program writes there goes to `folder`.
pub(super) fn build(folder: &Utf8Path, layers: &[Utf8PathBuf], mounts: &[Mount]) -> Result<Utf8PathBuf> {
    let [root, upper, work] = ["root", "upper", "work"].map(|name| folder.join(name));
    [&root, &upper, &work].into_iter().try_for_each(fs::create_dir)?;
    let lower = layers.iter().map(|layer| layer.as_str()).collect::<Vec<_>>().join(":");
    let options = format!("lowerdir={lower},upperdir={upper},workdir={work}");
    mount(Some("overlay"), root.as_str(), Some("overlay"), MsFlags::empty(), Some(options.as_str()))
        .context("cannot mount the image")?;
    let mut mounts = [&ALWAYS.map(|path| Mount { from: path.into(), to: path.into() }), mounts].concat();
    // An outer mount would hide an inner one.
    mounts.sort_by_key(|mount| mount.to.components().count());
    for Mount { from, to } in mounts.iter().filter(|mount| mount.from.exists()) {
        bind(from, &within(&root, to)?).with_context(|| format!("cannot mount {from} at {to}"))?;
    }
    Ok(root)
}

fn bind(from: &Utf8Path, to: &Utf8Path) -> Result<()> {
    if from.is_dir() {
        fs::create_dir_all(to)?;
    } else if !to.exists() {
        to.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::File::create_new(to)?;
    }
    Ok(mount(
        Some(from.as_str()),
        to.as_str(),
        None::<&str>,
        MsFlags::MS_BIND | MsFlags::MS_REC,
        None::<&str>,
    )?)
}

/// Resolves `path` as a program would whose root folder is `root`. In many images, `/var/run` is
/// an absolute link.
fn within(root: &Utf8Path, path: &Utf8Path) -> Result<Utf8PathBuf> {
    let (mut done, mut rest) = (Utf8PathBuf::new(), path.to_owned());
    for _ in 0..=MAX_LINKS {
        let mut parts = rest.components();
        let link = parts.find_map(|part| {
            match part {
                Utf8Component::Normal(name) => match root.join(&done).join(name).read_link_utf8() {
                    Ok(link) => return Some(link),
                    Err(_) => done.push(name),
                },
                Utf8Component::RootDir => done.clear(),
                Utf8Component::ParentDir => _ = done.pop(),
                Utf8Component::CurDir | Utf8Component::Prefix(_) => {}
            }
            None
        });
        let Some(link) = link else { return Ok(root.join(done)) };
        rest = link.join(parts.as_path());
    }
    bail!("{path} has too many symbolic links")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::testing::NodeFolder;

    #[test]
    fn no_link_leads_out_of_the_image() {
        let folder = NodeFolder::new();
        folder.put("var/lib/x", "", 0o600);
        for (link, to) in [("var/run", "/run"), ("var/up", "../../../etc"), ("loop", "/loop")] {
            symlink(to, folder.at(link)).unwrap();
        }
        let found = |path: &str| within(&folder.layout.root, path.into());
        assert_eq!(found("/var/run/kms").unwrap(), folder.at("run/kms"));
        assert_eq!(found("/var/up/ssl/../hosts").unwrap(), folder.at("etc/hosts"));
        found("/loop/x").unwrap_err();
    }
}
