//! Manages kubeadm, kubelet and kubectl if they are installed as plain files, without a package.
//!
//! New programs come from the configured package folder. Before the agent replaces a program, it
//! keeps a copy in its state folder. A rollback needs only this copy. The agent replaces a program
//! with a rename, so the program is never missing.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{HostError, HostResult, Lines};
use liftlock_agent_node::packages::checksum::sha256_of;
use liftlock_proto::argv::{self, Argv, KUBERNETES_PACKAGES};
use liftlock_proto::packages::PackageManager;
use liftlock_proto::version::KubernetesVersion;

use super::directory::Directory;
use super::manager::{Change, Machine, Manager, no_directory};
use crate::system::scratch::Scratch;

/// The folder in which the agent keeps a copy of each program that it replaces. It is inside the
/// state folder.
pub(super) const KEPT: &str = "programs";

pub(super) struct PlainFiles {
    machine: Arc<Machine>,
    /// The folders in which the agent looks for kubeadm, kubelet and kubectl.
    path: Vec<Utf8PathBuf>,
    /// The configured folder that contains new versions of kubeadm, kubelet and kubectl. Without
    /// this folder, no version is available to install.
    directory: Option<Directory>,
}

impl PlainFiles {
    pub(super) fn new(machine: Arc<Machine>, path: Vec<Utf8PathBuf>, directory: Option<Directory>) -> Self {
        Self { machine, path, directory }
    }

    fn required(&self) -> HostResult<&Directory> {
        self.directory.as_ref().ok_or_else(no_directory)
    }

    pub(super) async fn place(&self, program: &str) -> HostResult<Option<Utf8PathBuf>> {
        for folder in &self.path {
            let place = folder.join(program);
            if self.machine.files.exists(&place).await? {
                return Ok(Some(place));
            }
        }
        Ok(None)
    }

    /// Refuses programs that are symbolic links. The copy that the agent keeps for a rollback would
    /// contain only the link, and the link's target could later change or be removed.
    async fn refuse_links(&self) -> HostResult<()> {
        for program in KUBERNETES_PACKAGES {
            if let Some(place) = self.place(program).await?
                && let Some(target) = self.required()?.link_at(&place).await?
            {
                return Err(HostError::Malformed {
                    what: format!("cannot replace the program {place}"),
                    why: format!(
                        "it is a symbolic link to {target}, and the agent does not replace links. Hint: In \
                         /etc/liftlock/agent.toml, put the target's folder at the start of the setting \
                         `path`. Then restart liftlock-agent"
                    ),
                });
            }
        }
        Ok(())
    }

    fn kept(&self, program: &str, version: &str) -> Utf8PathBuf {
        self.machine.layout.state_dir.join(KEPT).join(format!("{program}-v{version}"))
    }

    /// Saves a copy of `program` for a rollback, then replaces the program. The argument `by` is
    /// the path of the new file.
    async fn replace(&self, cx: &Change<'_>, program: &str, by: &Utf8Path) -> HostResult<()> {
        let files = self.machine.files.as_ref();
        let place = self.place(program).await?.ok_or_else(|| HostError::Malformed {
            what: format!("cannot replace the program {program}"),
            why: "it is missing on this node".to_owned(),
        })?;
        if sha256_of(files, &place).await? == sha256_of(files, by).await? {
            return Ok(());
        }
        if let Ok(earlier) = self.machine.version(program).await {
            let kept = self.kept(program, &earlier.bare());
            if !files.exists(&kept).await? {
                let folder = kept.parent().unwrap_or(&kept);
                files.create_dir(cx.permit, folder, 0o700).await?;
                // Create the copy atomically, by renaming a temporary file. Otherwise a crash could
                // leave an incomplete copy, and a rollback would install it.
                files.restore_file(cx.permit, &place, &kept).await?;
            }
        }
        cx.lines.line(&format!("replacing the program {place} with the file {by}"));
        files.install_program(cx.permit, by, &place).await
    }
}

#[async_trait]
impl Manager for PlainFiles {
    fn name(&self) -> PackageManager {
        PackageManager::Files
    }

    fn directory(&self) -> Option<&Directory> {
        self.directory.as_ref()
    }

    async fn installed(&self) -> HostResult<BTreeMap<String, String>> {
        let mut installed = BTreeMap::new();
        for program in KUBERNETES_PACKAGES {
            if self.place(program).await?.is_some() {
                installed.insert(program.to_owned(), self.machine.version(program).await?.bare());
            }
        }
        Ok(installed)
    }

    async fn download(&self, version: KubernetesVersion, lines: &dyn Lines) -> HostResult<()> {
        self.refuse_links().await?;
        // Pass `false`, so that no files are prepared for a rollback. A rollback does not use the
        // package folder: the agent keeps its own copy of each program that the upgrade replaces.
        for file in self.required()?.prepare(&self.installed().await?, version, false).await? {
            lines.line(&format!("verified {file} against SHA256SUMS"));
        }
        Ok(())
    }

    fn unpack_command(&self, name: &str, package: &Utf8Path, into: &Utf8Path) -> Argv {
        argv::install_below(package.as_str(), name, into.as_str())
    }

    async fn unpack(&self, package: &Utf8Path, into: &Scratch) -> HostResult<Utf8PathBuf> {
        into.program("kubeadm", package)
    }

    async fn install(&self, cx: &Change<'_>, names: &[&str], version: KubernetesVersion) -> HostResult<()> {
        let files = self.required()?.at_version(names, version).await?;
        for (program, file) in names.iter().zip(files) {
            self.replace(cx, program, &file).await?;
        }
        Ok(())
    }

    async fn reinstall(&self, cx: &Change<'_>, packages: &[(String, String)]) -> HostResult<()> {
        for package in packages {
            let (program, version) = package;
            let kept = self.kept(program, version);
            if self.machine.files.exists(&kept).await? {
                self.replace(cx, program, &kept).await?;
            } else if self.machine.version(program).await?.bare() != *version {
                for file in self.required()?.exact(std::slice::from_ref(package)).await? {
                    self.replace(cx, program, &file).await?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use liftlock_agent_host::{Host, Packages, Silent};
    use liftlock_model::{Fault, Meanwhile, Outcome, Twin};

    use super::*;
    use crate::packages::testing::{FOLDER, FROM, TO, content, put, put_at, remove_list, run, twin};
    use crate::packages::{NodePackages, PackageSettings};
    use crate::system::RealTrees;
    use crate::testing::{NodeFolder, commands, permit};

    /// Returns the version of an installed program. The file of a simulated program contains only
    /// its version.
    fn installed(twin: &Twin, program: &str) -> String {
        content(twin, format!("/usr/local/bin/{program}"))
    }

    /// Creates a node on which kubeadm, kubelet and kubectl were installed without packages. The
    /// node's package folder contains newer versions of these programs.
    fn node() -> (Twin, NodePackages) {
        let twin = twin();
        let mut list = String::new();
        for program in KUBERNETES_PACKAGES {
            put_at(&twin, &format!("/usr/local/bin/{program}"), &FROM.to_string());
            list += &put(&twin, &format!("{TO}/{program}"), &TO.to_string());
        }
        put(&twin, "SHA256SUMS", &list);
        let programs = programs(&twin, &twin.host("cp1"));
        (twin, programs)
    }

    fn programs(twin: &Twin, host: &Host) -> NodePackages {
        let twin = twin.clone();
        let commands = commands(move |argv, _| {
            let version = installed(&twin, &argv[0]);
            Ok(match argv[0].as_str() {
                "kubelet" => format!("Kubernetes {version}\n"),
                "kubectl" => format!("{{\"clientVersion\": {{\"gitVersion\": \"{version}\"}}}}"),
                _ => format!("{version}\n"),
            })
        });
        let settings =
            PackageSettings { manager: Some(PackageManager::Files), directory: Some(FOLDER.into()) };
        let Host { layout, files, trees, kube, .. } = host;
        let path = ["/usr/local/sbin", "/usr/local/bin", "/usr/bin"].map(|folder| layout.at(folder));
        NodePackages::new(&settings, layout, files, commands, trees, Arc::clone(kube), path.into())
    }

    /// The name and the installed version of each program. A rollback needs this list.
    fn before(twin: &Twin, programs: &NodePackages) -> Vec<(String, String)> {
        run(twin, programs.installed()).unwrap().into_iter().collect()
    }

    fn has(twin: &Twin, version: KubernetesVersion) {
        for program in KUBERNETES_PACKAGES {
            assert_eq!(installed(twin, program), version.to_string(), "{program}");
        }
    }

    // Invariant: PKG-9
    #[test]
    fn programs_installed_without_a_package_can_be_upgraded_and_rolled_back() {
        let (twin, programs) = node();
        assert_eq!(run(&twin, programs.offered()).unwrap(), [TO]);
        let before = before(&twin, &programs);
        assert_eq!(before.len(), 3);
        run(&twin, programs.download(TO, &Silent)).unwrap();
        for nth in 1.. {
            // Kill the agent before it makes its `nth` change to the node. The agent then restarts
            // and continues.
            twin.inject("cp1", nth, Fault::AgentDies);
            let permit = permit();
            match twin.drive(programs.install(&permit, &KUBERNETES_PACKAGES, TO, &[], &Silent)) {
                Outcome::Done(installed) => {
                    installed.unwrap();
                    break;
                }
                Outcome::Died => {
                    for program in KUBERNETES_PACKAGES {
                        let found = installed(&twin, program);
                        assert!([FROM, TO].map(|version| version.to_string()).contains(&found), "{found:?}");
                    }
                    twin.restart("cp1", Meanwhile::Ended);
                }
                Outcome::Stuck => panic!("the installation never ends"),
            }
        }
        has(&twin, TO);
        twin.inject("cp1", usize::MAX, Fault::Fails);
        // The rollback needs only the copies on the node, not the package folder.
        remove_list(&twin);
        run(&twin, programs.reinstall(&permit(), &before, &[], &Silent)).unwrap();
        has(&twin, FROM);
    }

    #[tokio::test]
    async fn agent_refuses_to_upgrade_a_kubelet_binary_that_is_a_symbolic_link() {
        let (twin, place) = (twin(), NodeFolder::new());
        place.put("usr/bin/kubeadm", "a program", 0o755);
        std::os::unix::fs::symlink("../../v1.30.4", place.at("usr/bin/kubelet")).unwrap();
        place.put("v1.30.4", "a program", 0o755);
        std::fs::create_dir(&place.layout.state_dir).unwrap();
        let trees = Arc::new(RealTrees::new(place.layout.clone()));
        let host =
            Host { layout: place.layout.clone(), files: place.files.clone(), trees, ..twin.host("cp1") };
        let refused = programs(&twin, &host).download(TO, &Silent).await.unwrap_err().to_string();
        for part in [
            "usr/bin/kubelet",
            "symbolic link to ../../v1.30.4",
            "/etc/liftlock/agent.toml",
            "the setting `path`",
        ] {
            assert!(refused.contains(part), "{part}: {refused}");
        }
    }

    // Invariant: PKG-9
    #[test]
    fn power_cut_never_leaves_an_incomplete_copy_of_a_program() {
        for nth in 1.. {
            let (twin, programs) = node();
            let before = before(&twin, &programs);
            let install = || {
                let permit = permit();
                twin.drive(programs.install(&permit, &KUBERNETES_PACKAGES, TO, &[], &Silent))
            };
            twin.inject("cp1", nth, Fault::PowerFails);
            let cut_off = matches!(install(), Outcome::Died);
            if cut_off {
                twin.restart("cp1", Meanwhile::Ended);
                install().done().unwrap().unwrap();
            }
            twin.inject("cp1", usize::MAX, Fault::Fails);
            run(&twin, programs.reinstall(&permit(), &before, &[], &Silent)).unwrap();
            has(&twin, FROM);
            if !cut_off {
                assert!(nth > 6, "each of three programs is kept and replaced");
                return;
            }
        }
    }

    // Invariant: PKG-2
    #[test]
    fn program_with_a_wrong_checksum_is_not_installed() {
        let (twin, programs) = node();
        put(&twin, &format!("{TO}/kubelet"), "something else");
        for refused in [
            run(&twin, programs.download(TO, &Silent)),
            run(&twin, programs.install(&permit(), &["kubelet"], TO, &[], &Silent)),
        ] {
            let why = refused.unwrap_err().to_string();
            assert!(why.contains("v1.31.2/kubelet") && why.contains("SHA256SUMS lists"), "{why}");
        }
        assert_eq!(installed(&twin, "kubelet"), FROM.to_string());
    }
}
