//! The exact commands that steps run. The plan shows them and the agent runs them. No other code
//! makes commands for steps.
//!
//! A command is a list of arguments, so no shell splits or expands a value. The names of preflight
//! checks are free text from the operator, and [`preflight_check_name`] validates them.

mod apt;
mod detour;
mod dnf;
mod etcd;
mod kubeadm;
mod rpm;
mod sandbox;
mod systemd;
mod zypper;

pub use self::apt::*;
pub use self::detour::*;
pub use self::dnf::*;
pub use self::etcd::*;
pub use self::kubeadm::*;
pub use self::rpm::*;
pub use self::sandbox::*;
pub use self::systemd::*;
pub use self::zypper::*;
use crate::packages::{PackageManager, PackageSource};
use crate::step::Step;
use crate::version::KubernetesVersion;

/// A program and its arguments.
pub type Argv = Vec<String>;

fn argv(parts: &[&str]) -> Argv {
    parts.iter().map(|&part| part.to_owned()).collect()
}

/// Appends the version to each package name, in the package manager's syntax: `kubeadm=1.36.2`.
fn with_version(packages: &[&str], separator: &str, version: &str) -> Argv {
    packages.iter().map(|package| format!("{package}{separator}{version}")).collect()
}

/// Returns the command line that runs a hook from the node's configuration. The hook gets only
/// `PATH` and the variables in `environment`.
pub fn hook(environment: &[(&str, String)], command: &[String]) -> Argv {
    let mut argv =
        argv(&["/usr/bin/env", "-i", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]);
    argv.extend(environment.iter().map(|(name, value)| format!("{name}={value}")));
    argv.extend(command.iter().cloned());
    argv
}

/// `kubectl version --client`: prints kubectl's version.
pub fn kubectl_version() -> Argv {
    argv(&["kubectl", "version", "--client", "--output=json"])
}

/// `ctr images import`: imports an archive of images into the containerd namespace that the kubelet
/// uses. The agent needs `ctr` for this, because CRI cannot import images.
pub fn ctr_import(archive: &str) -> Argv {
    argv(&["ctr", "--namespace", "k8s.io", "images", "import", archive])
}

/// `ctr leases`: lists or deletes the leases that keep containerd from collecting layers.
pub fn ctr_leases(socket: &str, arguments: &[&str]) -> Argv {
    [argv(&["ctr", "--address", socket, "--namespace", "k8s.io", "leases"]), argv(arguments)].concat()
}

/// Makes an installation by apt, dnf or zypper unpack packages again that count as installed.
pub fn reinstalling(mut install: Argv) -> Argv {
    let verb: &[&str] = match install.first().map(String::as_str) {
        Some("dnf") => &["reinstall"],
        Some("zypper") => &["install", "--force"],
        _ => &["install", "--reinstall"],
    };
    if let Some(at) = install.iter().position(|word| word == "install") {
        install.splice(at..=at, argv(verb));
    }
    install
}

/// `kubelet --version`: prints the kubelet's version.
pub fn kubelet_version() -> Argv {
    argv(&["kubelet", "--version"])
}

/// The packages of a node's Kubernetes programs.
pub const KUBERNETES_PACKAGES: [&str; 3] = ["kubeadm", "kubelet", "kubectl"];

/// The package manager's commands that the agent runs during an upgrade. The plan shows the same
/// commands.
pub trait PackageCommands: Send + Sync {
    /// Updates the package lists of the repositories.
    fn refresh(&self) -> Argv;
    /// Downloads `packages` at the given version without installing them. If the package manager
    /// has no download folder of its own, it stores the packages in `folder`.
    fn fetch(&self, packages: &[&str], version: KubernetesVersion, folder: &str) -> Argv;
    /// Installs `packages` at the given Kubernetes version. Any package revision of this version is
    /// accepted.
    fn install(&self, packages: &[&str], version: KubernetesVersion) -> Argv;
}

/// Returns the commands of a package manager. Returns `None` if kubeadm, kubelet and kubectl are
/// installed without a package manager.
pub fn package_commands(manager: PackageManager) -> Option<&'static dyn PackageCommands> {
    match manager {
        PackageManager::Apt => Some(&Apt),
        PackageManager::Dnf => Some(&Dnf),
        PackageManager::Zypper => Some(&Zypper),
        PackageManager::Files => None,
    }
}

/// Returns the commands that a step runs to change a node, in order. A step that only calls an API
/// or handles files has no commands. The list leaves out two commands that the agent runs only if
/// necessary. [`dpkg_configure`] runs before an installation. [`apt_hold`] runs after it, and puts
/// held packages back on hold.
#[deny(clippy::wildcard_enum_match_arm, reason = "a new step needs a decision here")]
pub fn commands(step: &Step, source: &PackageSource) -> Vec<Argv> {
    let from_repositories = source.directory.is_none();
    let by = package_commands(source.manager).filter(|_| from_repositories);
    match step {
        Step::RefreshPackages {} => by.iter().map(|by| by.refresh()).collect(),
        Step::FetchPackages { version } => {
            by.iter().map(|by| by.fetch(&KUBERNETES_PACKAGES, *version, RPMS)).collect()
        }
        Step::InstallKubeadm { version } => by.iter().map(|by| by.install(&["kubeadm"], *version)).collect(),
        Step::InstallKubelet { version } => {
            by.iter().map(|by| by.install(&["kubelet", "kubectl"], *version)).collect()
        }
        Step::KubeadmUpgradeApply { version, ignore_preflight_errors } => {
            vec![kubeadm_upgrade_apply(*version, ignore_preflight_errors)]
        }
        Step::KubeadmUpgradeNode { ignore_preflight_errors, .. } => {
            vec![kubeadm_upgrade_node(ignore_preflight_errors)]
        }
        Step::KubeadmDowngrade { version, ignore_preflight_errors } => {
            vec![kubeadm_downgrade(*version, ignore_preflight_errors)]
        }
        Step::UpgradeEtcd { .. } => vec![kubeadm_upgrade_static_pods()],
        Step::Redeploy { command, .. } => vec![systemctl_stop_kubelet(), command.clone()],
        Step::KubeadmJoin { ignore_preflight_errors, .. } => {
            vec![kubeadm_join(&format!("/var/lib/liftlock/{JOIN_CONFIGURATION}"), ignore_preflight_errors)]
        }
        Step::KubeadmReset { role } => vec![kubeadm_reset(*role)],
        Step::RestartKubelet { .. } => vec![systemctl_daemon_reload(), systemctl_restart_kubelet()],
        Step::Reboot { .. } => vec![systemctl_reboot()],
        Step::RenewCertificates { .. } => vec![kubeadm_renew_certificates()],
        Step::PullImages { .. }
        | Step::FetchRuntime { .. }
        | Step::UpgradeRuntime { .. }
        | Step::UpdateSystem {}
        | Step::PullEtcdImage { .. }
        | Step::MeasureSpace { .. }
        | Step::EtcdQuorumGate { .. }
        | Step::EtcdSnapshot {}
        | Step::ExternalEtcdSnapshot {}
        | Step::BackUpNode { .. }
        | Step::SealProtectedPaths {}
        | Step::SwitchRepository { .. }
        | Step::VerifyControlPlane { .. }
        | Step::Drain { .. }
        | Step::RemoveEtcdMember { .. }
        | Step::DeleteNode { .. }
        | Step::VerifyNode { .. }
        | Step::RestoreSchedulability {}
        | Step::VerifyProtectedPaths {}
        | Step::ApplyAddons { .. }
        | Step::DowngradeKubeProxy { .. }
        | Step::DowngradeCoredns { .. }
        | Step::DowngradeEtcd { .. }
        | Step::RestoreCriSocket {}
        | Step::VerifyKubelet { .. }
        | Step::RunHooks { .. } => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: KubernetesVersion = KubernetesVersion::new(1, 20, 2);

    #[test]
    fn apt_installs_the_exact_version_and_keeps_configuration_files() {
        let install = Apt.install(&["kubelet", "kubectl"], TARGET);
        assert!(install.ends_with(&["kubelet=1.20.2-*".to_owned(), "kubectl=1.20.2-*".to_owned()]));
        assert!(install.contains(&"--option=Dpkg::Options::=--force-confold".to_owned()));
        let exact = apt_install_exact(&[("kubeadm", "1.19.7-00")]);
        assert!(exact.contains(&"--allow-downgrades".to_owned()));
        assert_eq!(exact.last().map(String::as_str), Some("kubeadm=1.19.7-00"));
    }

    #[test]
    fn agent_upgrade_does_not_override_apt_holds_or_dnf_excludes() {
        let by_apt = apt_upgrade("liftlock-agent", "0.2.0-1");
        assert_eq!(by_apt.last().map(String::as_str), Some("liftlock-agent=0.2.0-1"));
        assert!(!by_apt.iter().any(|arg| arg.contains("held")), "{by_apt:?}");
        let by_dnf = Dnf.with_excludes(Dnf.exact("liftlock-agent", "0.2.0-1", false));
        assert_eq!(by_dnf, ["dnf", "install", "--assumeyes", "liftlock-agent-0.2.0-1"]);
    }

    #[test]
    fn plan_shows_the_commands_of_each_package_manager() {
        for (manager, shown) in [
            (PackageManager::Apt, "kubeadm=1.20.2-*"),
            (PackageManager::Dnf, "kubeadm-1.20.2"),
            (PackageManager::Zypper, "kubeadm=1.20.2"),
        ] {
            let mut source = PackageSource { manager, ..PackageSource::default() };
            let step = Step::InstallKubeadm { version: TARGET };
            let argv = commands(&step, &source).pop().unwrap();
            assert_eq!(argv.last().map(String::as_str), Some(shown));
            source.directory = Some("/srv".to_owned());
            assert_eq!(commands(&step, &source), Vec::<Argv>::new());
        }
    }

    #[test]
    fn invalid_preflight_check_names_are_not_passed_to_kubeadm() {
        let names = ["Swap", "", "a,b", "--config=/etc/shadow", "NumCPU"].map(str::to_owned);
        let argv = kubeadm_upgrade_node(&names);
        assert_eq!(argv.last().map(String::as_str), Some("--ignore-preflight-errors=Swap,NumCPU"));
        assert_eq!(kubeadm_upgrade_node(&[]), ["kubeadm", "upgrade", "node"]);
    }

    #[test]
    fn preflight_checks_that_are_named_after_files_are_passed_to_kubeadm() {
        for name in
            ["FileAvailable--etc-kubernetes-kubelet.conf", "FileContent--proc-sys-net-ipv4-ip_forward"]
        {
            let argv = kubeadm_upgrade_node(&[name.to_owned()]);
            assert_eq!(argv.last(), Some(&format!("--ignore-preflight-errors={name}")));
        }
    }

    #[test]
    fn dpkg_query_format_string_uses_escape_sequences_for_tabs_and_newlines() {
        let query = dpkg_query("kube*");
        assert_eq!(query[2], "--showformat=${Package}\\t${Version}\\t${db:Status-Abbrev}\\n");
    }
}
