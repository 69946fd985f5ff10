//! kubeadm's version policy (`cmd/kubeadm/app/phases/upgrade/policy.go`).

use super::release::Release;

/// Checks the target version of `kubeadm upgrade apply`. With `--force`, only fatal errors make the
/// check fail.
pub(super) fn check(
    Release(cluster): Release,
    Release(own): Release,
    Release(target): Release,
    force: bool,
) -> Result<(), String> {
    let (mut fatal, mut skippable) = (Vec::new(), Vec::new());
    if target.minor > cluster.minor + 1 {
        fatal.push(format!(
            "Specified version to upgrade to \"{target}\" is too high; kubeadm can upgrade only 1 minor version at a time"
        ));
    }
    if target.minor + 1 < cluster.minor {
        fatal.push(format!(
            "Specified version to downgrade to \"{target}\" is too low; kubeadm can downgrade only 1 minor version at a time"
        ));
    }
    if target.minor > own.minor {
        fatal.push(format!(
            "Specified version to upgrade to \"{target}\" is at least one minor release higher than the kubeadm minor \
             release ({} > {}). Such an upgrade is not supported",
            target.minor, own.minor
        ));
    } else if target > own {
        skippable.push(format!(
            "Specified version to upgrade to \"{target}\" is higher than the kubeadm version \"{own}\". Upgrade kubeadm \
             first using the tool you used to install kubeadm"
        ));
    }
    if own.minor > target.minor {
        skippable.push(format!(
            "Kubeadm version {own} can only be used to upgrade to Kubernetes version {}.{}",
            own.major, own.minor
        ));
    }
    let (kind, errors, advice) = if !fatal.is_empty() {
        ("fatal errors", fatal, "Please fix the misalignments highlighted above and try upgrading again")
    } else if !skippable.is_empty() && !force {
        ("errors", skippable, "Can be bypassed if you pass the --force flag")
    } else {
        return Ok(());
    };
    Err(format!(
        "[upgrade/version] FATAL: the --version argument is invalid due to these {kind}:\n\n\t- {}\n\n{advice}",
        errors.join("\n\t- ")
    ))
}
