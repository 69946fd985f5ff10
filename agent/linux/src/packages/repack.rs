//! Builds a Debian package from its installed files, for a build that no repository has any more.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{HostError, HostResult, Lines};
use liftlock_proto::argv;

use super::manager::{DOWNLOAD, Machine};
use crate::system::scratch::Scratch;

/// The fields that dpkg adds to those of the package.
const OF_THE_INSTALLATION: [&str; 3] = ["Status", "Conffiles", "Config-Version"];

/// Builds the package in the folder `into`, and returns its path. Fails unless exactly this version is
/// installed, and if a file is diverted, because that path then has another package's content.
pub(super) async fn repack(
    machine: &Machine,
    (name, version): (&str, &str),
    into: &Scratch,
    lines: &dyn Lines,
) -> HostResult<Utf8PathBuf> {
    let refusal = |why| Err(HostError::Malformed { what: format!("cannot rebuild the package {name}"), why });
    let status = machine.ask(&argv::dpkg_status(name)).await?;
    if !status.contains(" ok installed\n") || !status.contains(&format!("\nVersion: {version}\n")) {
        return refusal(format!("its version {version} is not installed"));
    }
    let listed = machine.ask(&argv::dpkg_list_files(name)).await?;
    if let Some(remark) = listed.lines().find(|line| line.contains("diverted") && !line.starts_with('/')) {
        return refusal(format!("one of its files is {remark}"));
    }
    // dpkg also lists folders, and the files that it was told to leave out.
    let is_file =
        |path: &&str| Utf8Path::new(path).symlink_metadata().is_ok() && !Utf8Path::new(path).is_dir();
    let mut files: Vec<&str> = listed.lines().filter(|line| line.starts_with('/')).filter(is_file).collect();
    let (control, mut conffiles) = read_status(&status);
    conffiles.retain(|(path, _)| files.contains(path));
    let mut unedited = String::new();
    for (path, shipped) in conffiles {
        if machine.ask(&argv::md5sum(path)).await?.starts_with(shipped) {
            unedited.extend([path, "\n"]);
        } else {
            // dpkg would take the edit for the package's own text, and the next upgrade would replace it.
            // It leaves a configuration file alone that a package lacks.
            files.retain(|file| *file != path);
        }
    }
    let scripts = machine.ask(&argv::dpkg_control_paths(name)).await?;

    let (tree, package) = (into.path().join("tree"), into.path().join(format!("{name}.deb")));
    let run = async |argv| {
        machine.commands.run_undisturbing(&format!("liftlock-repack-{name}"), &argv, DOWNLOAD, lines).await
    };
    run(argv::make_public_folders(&[tree.as_str(), tree.join("DEBIAN").as_str()])).await?;
    run(argv::copy_with_parents(&files, tree.as_str())).await?;
    for script in scripts.lines().map(Utf8Path::new) {
        let copy = tree.join("DEBIAN").join(script.extension().unwrap_or_default());
        run(argv::copy_file(script.as_str(), copy.as_str())).await?;
    }
    into.write("tree/DEBIAN/control", &control)?;
    into.write("tree/DEBIAN/conffiles", &unedited)?;
    run(argv::dpkg_deb_build(tree.as_str(), package.as_str())).await?;
    Ok(package)
}

/// The file `control` for a package with this status, and each configuration file with its shipped MD5.
fn read_status(status: &str) -> (String, Vec<(&str, &str)>) {
    let (mut control, mut conffiles, mut field) = (String::new(), Vec::new(), "");
    for line in status.lines().filter(|line| !line.is_empty()) {
        if !line.starts_with(' ') {
            field = line.split(':').next().unwrap_or_default();
        }
        if !OF_THE_INSTALLATION.contains(&field) {
            control.extend([line, "\n"]);
        } else if let Some(entry) = line.strip_prefix(' ') {
            conffiles.extend(entry.trim_end_matches(" obsolete").rsplit_once(' '));
        }
    }
    (control, conffiles)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_gives_the_fields_and_the_configuration_files_of_the_package() {
        let status = "Package: containerd\nStatus: hold ok installed\nVersion: 1.6.20~ds1-1\nConffiles:\n \
                      /etc/containerd/config.toml 5c3e\n /etc/old 77aa obsolete\nDescription: a runtime\n It runs.\n";
        let (control, conffiles) = read_status(status);
        assert_eq!(
            control,
            "Package: containerd\nVersion: 1.6.20~ds1-1\nDescription: a runtime\n It runs.\n"
        );
        assert_eq!(conffiles, [("/etc/containerd/config.toml", "5c3e"), ("/etc/old", "77aa")]);
    }
}
