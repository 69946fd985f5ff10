//! Decides how to run etcd's tools on a node. The tools are rarely installed on the node itself,
//! but etcd's container image contains them.

use liftlock_proto::argv::{self, Argv};
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::image::{repository, tag};

use super::{Instruction, command, run};

/// The tag of an etcd image that contains etcdutl. The images from 3.6.0 to 3.6.4 lack this tool,
/// and 3.6.6 is the next release that kubeadm uses.
const WITH_ETCDUTL: &str = "3.6.6-0";

/// The program with which an operator reaches a node's container runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuntimeClient {
    /// `liftlock-agent runtime`.
    Agent,
    /// crictl, because the agent is too old. From 1.32 on, kubeadm works without this program.
    Crictl,
}

impl RuntimeClient {
    /// The command that prints something as long as etcd or the API server runs.
    pub(super) fn control_plane(self) -> Argv {
        command(match self {
            Self::Agent => &["liftlock-agent", "runtime", "running", "etcd", "kube-apiserver"],
            Self::Crictl => &["crictl", "ps", "--quiet", "--name", "^(etcd|kube-apiserver)$"],
        })
    }

    fn pull(self, image: &str) -> Instruction {
        match self {
            Self::Agent => run(&["liftlock-agent", "runtime", "pull", image]),
            Self::Crictl => run(&["crictl", "pull", image]),
        }
    }
}

/// The place where etcd's tools are found on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tools {
    /// The tools are installed on the node. The string identifies the program that restores
    /// snapshots, such as `etcdctl 3.4.23`.
    Installed(String),
    /// The tools are in a container image on the node. The text is the image's name, such as
    /// `k8s.gcr.io/etcd:3.4.13-0`.
    Image(String),
    /// The tools were not found on the node. The string holds the etcd version that the node needs.
    /// It is empty if this version is unknown.
    Missing(String),
}

impl Tools {
    /// Chooses whether to run etcd's tools from the node's installation or from its etcd image.
    /// Prefers the installed tools. Uses the image instead if its tools support `--bump-revision`
    /// and the installed tools do not.
    ///
    /// `program` is the installed program that restores snapshots. `image` is the node's etcd
    /// image, and `etcd` is its etcd version. An argument is empty if the node has no such program,
    /// image or version.
    pub fn of(program: String, image: String, etcd: String) -> Self {
        let installed = Some(program).filter(|program| !program.is_empty()).map(Self::Installed);
        let image = Some(image).filter(|image| !image.is_empty()).map(Self::Image);
        match (installed, image) {
            (Some(installed), Some(image)) if image.skip_revisions() && !installed.skip_revisions() => image,
            (Some(tools), _) | (None, Some(tools)) => tools,
            (None, None) => Self::Missing(etcd),
        }
    }

    fn release(&self) -> Option<EtcdRelease> {
        let text = match self {
            Self::Installed(program) => program.split(' ').nth(1)?,
            Self::Image(image) => tag(image)?,
            Self::Missing(etcd) => etcd,
        };
        text.parse().ok()
    }

    /// Whether these tools support `--bump-revision`. With this flag, the restored etcd continues
    /// at a revision that no client has seen.
    pub(super) fn skip_revisions(&self) -> bool {
        self.release().is_some_and(skips_revisions)
    }

    fn restorer(&self) -> &str {
        match self {
            Self::Installed(program) => program.split(' ').next().unwrap_or("etcdctl"),
            Self::Image(_) | Self::Missing(_) => self.release().map_or("etcdctl", restorer),
        }
    }

    /// Returns a newer etcd image if the node's own image lacks the program that restores
    /// snapshots.
    fn newer_image(&self) -> Option<String> {
        match (self, self.release()) {
            (Self::Image(image), Some(release)) if !image_has_restorer(release) => {
                Some(format!("{}:{WITH_ETCDUTL}", repository(image)))
            }
            _ => None,
        }
    }

    /// Returns the command that restores a snapshot, either directly on the node or in an etcd
    /// container. The closure `command` takes a program name, such as `etcdutl`, and returns the
    /// command line.
    pub(super) fn restore(&self, data_dir: &str, command: impl FnOnce(&str) -> Argv) -> Argv {
        let command = command(self.restorer());
        match self {
            Self::Installed(_) | Self::Missing(_) => command,
            Self::Image(image) => {
                argv::in_etcds_image(self.newer_image().as_ref().unwrap_or(image), data_dir, command)
            }
        }
    }

    /// Returns the command that runs `etcdctl` on the node, either directly or in etcd's container
    /// image. `data_dir` is the data folder of the node's etcd member.
    pub(super) fn etcdctl(&self, data_dir: &str, etcdctl: Argv) -> Argv {
        match self {
            Self::Installed(_) | Self::Missing(_) => etcdctl,
            Self::Image(image) => argv::in_etcds_image(image, data_dir, etcdctl),
        }
    }

    /// The instructions that make `etcdctl` available on the node. The operator follows them before
    /// any control plane is stopped.
    pub(super) fn prepare_etcdctl(&self) -> Vec<Instruction> {
        let Self::Missing(etcd) = self else {
            return Vec::new();
        };
        let what = if etcd.is_empty() {
            "etcdctl in the same version as etcd. For etcd 3.6 or later, also install etcdutl".to_owned()
        } else if self.restorer() == "etcdutl" {
            format!("etcdctl and etcdutl {etcd}")
        } else {
            format!("etcdctl {etcd}")
        };
        vec![Instruction::Do(format!(
            "install {what}. The next commands need it, and this node has no image that contains it"
        ))]
    }

    /// The instructions that prepare the node for restoring a snapshot. The operator follows them
    /// before any control plane is stopped.
    pub(super) fn prepare_restore(&self, runtime: RuntimeClient) -> Vec<Instruction> {
        let Some(newer) = self.newer_image() else {
            return self.prepare_etcdctl();
        };
        vec![
            Instruction::Do(format!(
                "the next commands use the image {newer}, because this node's etcd image lacks etcdutl. If \
                 the node cannot pull the image, import it with `ctr --namespace k8s.io images import`"
            )),
            runtime.pull(&newer),
        ]
    }
}

/// The program that restores snapshots in this etcd release: etcdctl before 3.6, and etcdutl from
/// 3.6 on.
fn restorer(release: EtcdRelease) -> &'static str {
    if release.minor >= 6 { "etcdutl" } else { "etcdctl" }
}

/// Whether this etcd release can restore a snapshot with `--bump-revision` and `--mark-compacted`.
fn skips_revisions(release: EtcdRelease) -> bool {
    match release.minor {
        ..4 => false,
        4 => release.patch >= 27,
        5 => release.patch >= 10,
        6.. => true,
    }
}

/// Whether the Kubernetes project's image for this etcd release includes the tool that restores
/// snapshots.
fn image_has_restorer(release: EtcdRelease) -> bool {
    release.minor != 6 || release.patch >= 5
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_version_determines_which_command_restores_a_snapshot() {
        for (text, program, skips) in [
            ("3.4.26", "etcdctl", false),
            ("3.4.27", "etcdctl", true),
            ("3.5.9-0", "etcdctl", false),
            ("3.5.10-0", "etcdctl", true),
            ("3.6.0", "etcdutl", true),
            ("3.7.1-0", "etcdutl", true),
        ] {
            let release = text.parse().unwrap();
            assert_eq!((restorer(release), skips_revisions(release)), (program, skips), "{text}");
        }
    }

    fn image(tag: &str) -> Tools {
        Tools::Image(format!("registry.k8s.io/etcd:{tag}"))
    }

    fn restores(tools: &Tools) -> String {
        tools.restore("/var/lib/etcd", |program| vec![program.to_owned()]).join(" ")
    }

    #[test]
    fn etcd_restore_uses_etcdctl_or_etcdutl_depending_on_the_image_version() {
        for (image, program) in [
            ("registry.k8s.io/etcd:3.5.15-0", "etcdctl"),
            ("registry.k8s.io/etcd:3.6.8-0", "etcdutl"),
            ("localhost:5000/etcd", "etcdctl"),
        ] {
            let restore = restores(&Tools::Image(image.to_owned()));
            assert!(restore.ends_with(&format!("{image} liftlock-etcd {program}")), "{restore}");
        }
        assert_eq!(restores(&Tools::Missing("3.6.8".to_owned())), "etcdutl");
    }

    #[test]
    fn etcd_restore_uses_a_newer_image_if_the_current_image_lacks_etcdutl() {
        for tag in ["3.6.0-0", "3.6.4-0", "3.6.4-0@sha256:ab"] {
            let newer = "registry.k8s.io/etcd:3.6.6-0";
            assert!(restores(&image(tag)).ends_with(&format!("{newer} liftlock-etcd etcdutl")));
            let first = image(tag).prepare_restore(RuntimeClient::Crictl);
            assert_eq!(first.last(), Some(&run(&["crictl", "pull", newer])), "{first:?}");
            assert_eq!(image(tag).prepare_etcdctl(), [], "the image contains etcdctl");
        }
        for tag in ["3.5.24-0", "3.6.5-0", "3.7.0-0"] {
            assert_eq!(image(tag).prepare_restore(RuntimeClient::Crictl), [], "{tag}");
        }
    }

    #[test]
    fn etcd_restore_uses_the_container_image_only_if_the_installed_tools_are_too_old() {
        let of = |program: &str, tag: &str| {
            Tools::of(program.to_owned(), format!("registry.k8s.io/etcd:{tag}"), String::new())
        };
        assert_eq!(of("etcdctl 3.4.23", "3.5.15-0"), image("3.5.15-0"));
        assert_eq!(of("etcdctl 3.4.23", "3.4.13-0"), Tools::Installed("etcdctl 3.4.23".to_owned()));
        assert_eq!(of("etcdutl 3.6.8", "3.6.8-0"), Tools::Installed("etcdutl 3.6.8".to_owned()));
    }

    #[test]
    fn etcdctl_container_mounts_each_folder_at_the_same_path_as_on_the_host() {
        let tools = Tools::Image("k8s.gcr.io/etcd:3.4.13-0".to_owned());
        let list = argv::etcdctl_local("https://[::1]:2379", "/etc/kubernetes/ssl", &["member", "list"]);
        assert_eq!(
            tools.etcdctl("/var/lib/etcd", list).join(" "),
            "ctr --namespace k8s.io run --rm --net-host --mount \
             type=bind,src=/etc/kubernetes,dst=/etc/kubernetes,options=rbind:ro --mount \
             type=bind,src=/var/lib/etcd,dst=/var/lib/etcd,options=rbind:rw k8s.gcr.io/etcd:3.4.13-0 \
             liftlock-etcd etcdctl --endpoints=https://[::1]:2379 --cacert=/etc/kubernetes/ssl/etcd/ca.crt \
             --cert=/etc/kubernetes/ssl/etcd/healthcheck-client.crt \
             --key=/etc/kubernetes/ssl/etcd/healthcheck-client.key member list"
        );
    }
}
