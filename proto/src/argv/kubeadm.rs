//! kubeadm's commands.

use super::{Argv, argv};
use crate::plan::Role;
use crate::version::KubernetesVersion;

/// `kubeadm upgrade apply v1.36.2 --yes`: upgrades the first control plane. `ignored` lists the
/// preflight checks whose errors kubeadm ignores.
pub fn kubeadm_upgrade_apply(version: KubernetesVersion, ignored: &[String]) -> Argv {
    let apply = argv(&["kubeadm", "upgrade", "apply", &version.to_string(), "--yes"]);
    [apply, ignore_preflight_errors(ignored)].concat()
}

/// The name of kubeadm's preflight check that runs a Job in the cluster. The Job must complete
/// within 15 s, or within 60 s from 1.36 on.
///
/// Liftlock tells kubeadm to ignore this check when it repeats an upgrade or rolls one back. In
/// these cases the API server may just have had an outage. After such an outage, a kubelet can take
/// up to 60 s to notice the Job's pod, so the check could fail. The repair of a half-upgraded
/// control plane must not depend on this check.
const CREATE_JOB_CHECK: &str = "CreateJob";

/// Returns the command that repeats or reverts an upgrade: `kubeadm upgrade apply v1.36.2 --force
/// --yes
/// --ignore-preflight-errors=CreateJob`. The command also ignores errors of the preflight checks in
/// `ignored`.
pub fn kubeadm_upgrade_apply_force(version: KubernetesVersion, ignored: &[String]) -> Argv {
    let apply = argv(&["kubeadm", "upgrade", "apply", &version.to_string(), "--force", "--yes"]);
    [apply, ignore_preflight_errors(&merge_checks(ignored, &[CREATE_JOB_CHECK]))].concat()
}

/// Combines two lists of preflight checks, without duplicates.
fn merge_checks(ignored: &[String], checks: &[&str]) -> Vec<String> {
    let more = checks.iter().filter(|check| !ignores(ignored, check));
    ignored.iter().cloned().chain(more.map(|&check| check.to_owned())).collect()
}

/// The first Kubernetes minor version in which `kubeadm upgrade apply` can skip phases.
pub const SKIP_PHASES_MIN_MINOR: u16 = 32;

/// The preflight checks that fail if the cluster runs a newer `CoreDNS` than kubeadm would install.
/// The option `--force` does not skip these checks.
const NEWER_COREDNS: [&str; 2] = ["CoreDNSUnsupportedPlugins", "CoreDNSMigration"];

/// The command that rolls back to an earlier version. It must run with the kubeadm of that version.
/// kubeadm cannot downgrade `CoreDNS`. So the command skips `CoreDNS`, provided that the earlier
/// kubeadm supports `--skip-phases`. Example: `kubeadm upgrade apply v1.35.3 --force --yes
/// --ignore-preflight-errors=… --skip-phases=addon/coredns`.
pub fn kubeadm_upgrade_apply_rollback(version: KubernetesVersion, ignored: &[String]) -> Argv {
    if version.minor < SKIP_PHASES_MIN_MINOR {
        return kubeadm_upgrade_apply_force(version, ignored);
    }
    let mut argv = kubeadm_upgrade_apply_force(version, &merge_checks(ignored, &NEWER_COREDNS));
    argv.push("--skip-phases=addon/coredns".to_owned());
    argv
}

/// The command that takes a control plane to an earlier version, with the kubeadm of that version.
/// It leaves etcd and the certificates alone. From 1.32 on, it also leaves the add-ons and the
/// kubelets' configuration alone, from which it would drop the settings that it does not know.
pub fn kubeadm_downgrade(version: KubernetesVersion, ignored: &[String]) -> Argv {
    let mut command = without_coredns_checks(kubeadm_upgrade_apply_force(version, ignored));
    command.extend(argv(&["--etcd-upgrade=false", "--certificate-renewal=false"]));
    if version.minor >= SKIP_PHASES_MIN_MINOR {
        command.push(
            "--skip-phases=upload-config/kubelet,kubelet-config,addon/coredns,addon/kube-proxy".to_owned(),
        );
    }
    command
}

/// The kubeadm command to run after etcd is restored. It updates kubeadm-config, kubelet-config and
/// kube-proxy to the version that the nodes run. From Kubernetes 1.32 on, the command does not
/// change `CoreDNS` or the files on the node, so the operator's settings there are kept. kubeadm
/// ignores failures of the preflight checks in `ignored`.
pub fn kubeadm_upgrade_objects(version: KubernetesVersion, ignored: &[String]) -> Argv {
    let mut argv = kubeadm_upgrade_apply_force(version, ignored);
    if version.minor >= SKIP_PHASES_MIN_MINOR {
        argv = without_coredns_checks(argv);
        argv.push("--skip-phases=control-plane,kubelet-config,addon/coredns".to_owned());
    }
    argv
}

/// `kubeadm upgrade node`: upgrades a node that is not the first control plane. Ignores errors of
/// the preflight checks in `ignored`.
pub fn kubeadm_upgrade_node(ignored: &[String]) -> Argv {
    [argv(&["kubeadm", "upgrade", "node"]), ignore_preflight_errors(ignored)].concat()
}

/// `kubeadm upgrade node phase control-plane`: replaces the static pods whose manifests do not
/// match the settings in kubeadm-config. The kubelet's configuration and the add-ons stay
/// unchanged.
pub fn kubeadm_upgrade_static_pods() -> Argv {
    argv(&["kubeadm", "upgrade", "node", "phase", "control-plane"])
}

/// `kubeadm upgrade node phase addon kube-proxy`: replaces only kube-proxy. Needs kubeadm 1.32.
pub fn kubeadm_upgrade_kube_proxy() -> Argv {
    argv(&["kubeadm", "upgrade", "node", "phase", "addon", "kube-proxy"])
}

/// `kubeadm join` with a configuration file. A file is used because secrets in arguments would
/// appear in the list of processes. `ignored` lists the preflight checks whose errors kubeadm
/// ignores.
pub fn kubeadm_join(configuration: &str, ignored: &[String]) -> Argv {
    let join = argv(&["kubeadm", "join", &format!("--config={configuration}")]);
    [join, ignore_preflight_errors(ignored)].concat()
}

/// `kubeadm reset --force`, which asks no questions. On a worker it skips the phase
/// `remove-etcd-member`. In newer releases of kubeadm, this phase deletes everything in
/// /var/lib/etcd. On a worker, that folder may hold the data of an etcd that kubeadm did not
/// install (kubernetes/kubeadm issue 3225).
pub fn kubeadm_reset(role: Role) -> Argv {
    let mut argv = argv(&["kubeadm", "reset", "--force"]);
    if !role.is_control_plane() {
        argv.push("--skip-phases=remove-etcd-member".to_owned());
    }
    argv
}

/// `kubeadm init phase upload-certs`: encrypts the control plane's certificates and uploads them to
/// the cluster. The command prints the encryption key.
pub fn kubeadm_upload_certs(configuration: &str) -> Argv {
    argv(&[
        "kubeadm",
        "init",
        "phase",
        "upload-certs",
        "--upload-certs",
        &format!("--config={configuration}"),
    ])
}

/// The name of the configuration file for `kubeadm join`. The file is in the agent's state folder
/// while the machine joins.
pub const JOIN_CONFIGURATION: &str = "join.yaml";

/// Returns whether the text can be the name of a preflight check. Some names contain a file name,
/// such as `FileAvailable--etc-kubernetes-kubelet.conf`, so dots and underscores are valid too.
pub fn preflight_check_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
}

const IGNORE: &str = "--ignore-preflight-errors=";

/// The name that stands for all preflight checks in `--ignore-preflight-errors`.
const ALL: &str = "all";

/// Returns whether kubeadm ignores errors of the preflight check `check`. `names` is the list in
/// `--ignore-preflight-errors`. kubeadm compares the names case-insensitively
/// (`ValidateIgnorePreflightErrors`).
pub fn ignores(names: &[String], check: &str) -> bool {
    names.iter().any(|name| name.eq_ignore_ascii_case(check) || name.eq_ignore_ascii_case(ALL))
}

fn ignore_preflight_errors(names: &[String]) -> Argv {
    let mut names: Vec<&str> =
        names.iter().map(String::as_str).filter(|name| preflight_check_name(name)).collect();
    // kubeadm refuses a list that contains both `all` and other names.
    if names.iter().any(|name| name.eq_ignore_ascii_case(ALL)) {
        names = vec![ALL];
    }
    if names.is_empty() { Argv::new() } else { vec![format!("{IGNORE}{}", names.join(","))] }
}

/// `kubeadm config images list` for a cluster's configuration. The parameter `kubeadm` is the path
/// of a kubeadm binary that was unpacked from its package, but not installed.
pub fn kubeadm_images(kubeadm: &str, configuration: &str) -> Argv {
    argv(&[kubeadm, "config", "images", "list", &format!("--config={configuration}")])
}

/// `kubeadm upgrade diff`: compares the static pod manifests with those that kubeadm would write at
/// this version. Changes nothing. The printed diff has all lines, even unchanged ones.
pub fn kubeadm_upgrade_diff(version: KubernetesVersion) -> Argv {
    argv(&["kubeadm", "upgrade", "diff", &version.to_string(), "--context-lines=100000"])
}

/// Makes a kubeadm command apply the patches in this folder to the files that it writes.
pub fn with_patches(mut kubeadm: Argv, folder: Option<&str>) -> Argv {
    kubeadm.extend(folder.map(|folder| format!("--patches={folder}")));
    kubeadm
}

/// Makes `kubeadm upgrade` skip the given add-ons. This is needed from 1.32 on, because these
/// versions of kubeadm install even add-ons that the cluster does not use (kubernetes/kubeadm issue
/// 3137). Earlier versions need no extra option, because they skip an add-on if its `ConfigMap` is
/// missing.
///
/// If the command runs only a single phase, the function returns it unchanged. Such a command
/// applies no add-ons and does not accept `--skip-phases`.
pub fn without_addons(mut kubeadm: Argv, version: KubernetesVersion, addons: &[&str]) -> Argv {
    if version.minor >= SKIP_PHASES_MIN_MINOR && !kubeadm.iter().any(|arg| arg == "phase") {
        kubeadm.extend(addons.iter().map(|addon| format!("--skip-phases=addon/{addon}")));
    }
    kubeadm
}

/// Makes `kubeadm upgrade apply` accept a `CoreDNS` that it could not upgrade. kubeadm checks this
/// even if it skips the add-on. Other commands stay unchanged.
pub fn without_coredns_checks(kubeadm: Argv) -> Argv {
    if kubeadm.iter().any(|arg| arg == "apply") { also_ignoring(kubeadm, &NEWER_COREDNS) } else { kubeadm }
}

/// Makes `kubeadm upgrade` do without its image `pause`. kubeadm pulls this image, and runs it in a
/// Job. A command that runs only a single phase does neither, and stays unchanged.
pub fn without_pause(kubeadm: Argv) -> Argv {
    let is_phase = kubeadm.iter().any(|arg| arg == "phase");
    if is_phase { kubeadm } else { also_ignoring(kubeadm, &["ImagePull", CREATE_JOB_CHECK]) }
}

fn also_ignoring(mut kubeadm: Argv, checks: &[&str]) -> Argv {
    let lists = kubeadm.iter().filter_map(|arg| arg.strip_prefix(IGNORE));
    let ignored: Vec<String> = lists.flat_map(|list| list.split(',')).map(str::to_owned).collect();
    kubeadm.retain(|arg| !arg.starts_with(IGNORE));
    kubeadm.extend(ignore_preflight_errors(&merge_checks(&ignored, checks)));
    kubeadm
}

/// `kubeadm init phase … --dry-run`: writes the files of a phase such as `etcd local` to the folder
/// in the variable `KUBEADM_INIT_DRYRUN_DIR`. Unlike `kubeadm upgrade`, it needs no API server.
pub fn kubeadm_render(kubeadm: &str, phase: &[&str], configuration: &str) -> Argv {
    let options = argv(&["--dry-run", &format!("--config={configuration}")]);
    [argv(&[kubeadm, "init", "phase"]), argv(phase), options].concat()
}

/// `kubeadm init phase addon … --print-manifest`: prints the objects of `coredns` or `kube-proxy`.
pub fn kubeadm_print_addon(kubeadm: &str, addon: &str, configuration: &str) -> Argv {
    argv(&[
        kubeadm,
        "init",
        "phase",
        "addon",
        addon,
        "--print-manifest",
        &format!("--config={configuration}"),
    ])
}

/// The path of kubeadm's configuration below the root folder of [`kubeadm_write_etcd_manifest`].
pub const ROOTED_CONFIGURATION: &str = "kubeadm.yaml";

/// `kubeadm init phase etcd local`: writes etcd's manifest. kubeadm first makes `root` its root
/// folder, so it cannot reach the node's own files.
pub fn kubeadm_write_etcd_manifest(root: &str) -> Argv {
    let (root, configuration) = (format!("--rootfs={root}"), format!("--config=/{ROOTED_CONFIGURATION}"));
    argv(&["kubeadm", "init", "phase", "etcd", "local", &root, &configuration])
}

/// Like [`kubeadm_print_addon`], but with default settings, because kubeadm before 1.32 refuses a
/// configuration here. In the empty folder `root`, kubeadm finds no container runtime and no route
/// that it could object to.
pub fn kubeadm_print_default_addon(
    root: &str,
    addon: &str,
    version: KubernetesVersion,
    registry: &str,
) -> Argv {
    let options = vec![
        format!("--rootfs={root}"),
        format!("--kubernetes-version={version}"),
        format!("--image-repository={registry}"),
    ];
    [argv(&["kubeadm", "init", "phase", "addon", addon, "--print-manifest"]), options].concat()
}

/// `kubeadm version --output=short`: prints kubeadm's version.
pub fn kubeadm_version() -> Argv {
    argv(&["kubeadm", "version", "--output=short"])
}

/// Returns the newest version of kubeadm's configuration API that the given kubeadm release reads
/// without a warning. Kubernetes 1.22 added v1beta3, and 1.31 added v1beta4
/// (<https://kubernetes.io/docs/reference/config-api/>).
pub fn kubeadm_api_version(version: KubernetesVersion) -> &'static str {
    match version.minor {
        ..=21 => "kubeadm.k8s.io/v1beta2",
        22..=30 => "kubeadm.k8s.io/v1beta3",
        31.. => "kubeadm.k8s.io/v1beta4",
    }
}

/// `kubeadm certs renew all`: writes new keys and certificates, and restarts nothing.
pub fn kubeadm_renew_certificates() -> Argv {
    argv(&["kubeadm", "certs", "renew", "all"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollback_with_kubeadm_1_32_or_newer_skips_coredns() {
        let back = |minor, ignored: &[&str]| {
            let ignored: Vec<String> = ignored.iter().map(|&name| name.to_owned()).collect();
            kubeadm_upgrade_apply_rollback(KubernetesVersion::new(1, minor, 3), &ignored).join(" ")
        };
        assert_eq!(
            back(35, &[]),
            "kubeadm upgrade apply v1.35.3 --force --yes \
             --ignore-preflight-errors=CoreDNSUnsupportedPlugins,CoreDNSMigration,CreateJob \
             --skip-phases=addon/coredns"
        );
        assert_eq!(
            back(32, &["Swap", "CreateJob", "CoreDNSMigration"]),
            "kubeadm upgrade apply v1.32.3 --force --yes \
             --ignore-preflight-errors=Swap,CreateJob,CoreDNSMigration,CoreDNSUnsupportedPlugins \
             --skip-phases=addon/coredns"
        );
        assert_eq!(
            back(31, &[]),
            "kubeadm upgrade apply v1.31.3 --force --yes --ignore-preflight-errors=CreateJob"
        );
    }

    #[test]
    fn only_kubeadm_1_32_or_newer_gets_the_option_to_skip_addons() {
        let without = |kubeadm: Argv, minor| {
            let kubeadm = without_addons(kubeadm, KubernetesVersion::new(1, minor, 3), &["kube-proxy"]);
            kubeadm.join(" ")
        };
        assert_eq!(
            without(kubeadm_upgrade_node(&[]), 32),
            "kubeadm upgrade node --skip-phases=addon/kube-proxy"
        );
        assert_eq!(without(kubeadm_upgrade_node(&[]), 31), "kubeadm upgrade node");
        assert_eq!(without(kubeadm_upgrade_static_pods(), 33), "kubeadm upgrade node phase control-plane");
    }

    #[test]
    fn preflight_check_names_are_case_insensitive() {
        let force = |ignored: &[&str]| {
            let ignored: Vec<String> = ignored.iter().map(|&name| name.to_owned()).collect();
            let argv = kubeadm_upgrade_apply_force(KubernetesVersion::new(1, 31, 3), &ignored);
            argv.last().unwrap().clone()
        };
        assert_eq!(force(&["createjob"]), "--ignore-preflight-errors=createjob");
        assert_eq!(force(&["Swap", "All"]), "--ignore-preflight-errors=all");
    }
}
