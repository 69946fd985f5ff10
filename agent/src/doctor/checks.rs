//! Checks whether this machine has everything that an upgrade needs.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use liftlock_agent_host::disk::Disk;
use liftlock_agent_host::{Host, HostResult};
use liftlock_agent_steps::missing_space;
use liftlock_proto::argv::systemctl_show_service;
use liftlock_proto::name::NodeName;
use liftlock_proto::packages::in_words;
use liftlock_proto::plan::Role;
use liftlock_proto::v1::{Check, Checkup};

use crate::facts::not_joined;
use crate::identity::IdentityStore;

/// How long systemd may take to answer.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(10);

/// `liftlock doctor` warns if the agent's certificate expires within this time, in milliseconds.
/// A certificate is valid for 24 hours, and the agent renews it after 12 hours. So a certificate
/// gets this close to its expiry only if several renewals have failed.
const EXPIRY_WARNING_MS: u64 = 6 * 3600 * 1000;

/// Runs all checks on this machine.
pub(crate) async fn check(host: &Host, node: &NodeName, disk: &Arc<dyn Disk>) -> Checkup {
    let clock = &host.clock;
    let started_at_ms = clock.unix_ms();
    let mut checks = vec![certificate(host, node, disk)];
    checks.extend(machine(host, node).await);
    Checkup {
        version: liftlock_proto::VERSION.to_owned(),
        started_at_ms,
        ended_at_ms: clock.unix_ms(),
        checks,
    }
}

fn certificate(host: &Host, node: &NodeName, disk: &Arc<dyn Disk>) -> Check {
    const NAME: &str = "certificate";
    let store = IdentityStore::new(Arc::clone(disk), host.layout.state_dir.join("identity"));
    let end_ms = match store.load() {
        Ok(Some(enrolled)) => enrolled.ends_at_ms,
        Ok(None) => {
            return Check::failed(
                NAME,
                "the agent's certificate is missing",
                format!(
                    "run `liftlock token create --nodes {node}` on the coordinator's machine, then run the printed \
                     command on {node}"
                ),
            );
        }
        Err(error) => return Check::failed(NAME, error.to_string(), ""),
    };
    let end = i64::try_from(end_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let end = end.unwrap_or_default().strftime("%Y-%m-%d %H:%M UTC");
    if end_ms.saturating_sub(host.clock.unix_ms()) < EXPIRY_WARNING_MS {
        return Check::warning(
            NAME,
            format!("the agent's certificate expires on {end}, and the agent could not renew it"),
            format!("to see why the renewal failed, run `journalctl -u liftlock-agent` on {node}"),
        );
    }
    Check::passed(NAME, format!("the agent's certificate is valid until {end}"))
}

/// Runs all checks except the check of the agent's certificate.
async fn machine(host: &Host, node: &NodeName) -> Vec<Check> {
    let kubeconfig = host.layout.at("/etc/kubernetes/controller-manager.conf");
    let is_control_plane = host.files.exists(&kubeconfig).await.unwrap_or_default();
    let is_outside = not_joined(host).await.unwrap_or_default();
    let (agent, disk, kubeadm, kubelet, packages, runtime) = futures::join!(
        service(host, "liftlock-agent", node),
        disk(host, is_control_plane, node),
        program(host, "kubeadm", node),
        program(host, "kubelet", node),
        packages(host),
        runtime(host, node),
    );
    let mut checks: Vec<Check> = agent.into_iter().collect();
    checks.extend([disk, kubeadm, kubelet, packages, runtime]);
    if is_outside {
        return checks;
    }
    checks.push(service(host, "kubelet", node).await.unwrap_or_else(|| {
        Check::failed(
            "kubelet.service",
            "systemd has no kubelet.service",
            format!("install kubelet on {node}"),
        )
    }));
    checks.push(api_server(host, node).await);
    if is_control_plane {
        checks.push(own_api_server(host, node).await);
    }
    checks
}

/// Checks a systemd service. Returns `None` if the machine has no such service.
async fn service(host: &Host, service: &str, node: &NodeName) -> Option<Check> {
    match host.commands.read(&systemctl_show_service(service), SYSTEMD_TIMEOUT).await {
        Ok(shown) => Check::of_service(service, &shown, &format!("on {node}")),
        Err(error) => Some(Check::failed(&format!("{service}.service"), error.to_string(), "")),
    }
}

async fn disk(host: &Host, is_control_plane: bool, node: &NodeName) -> Check {
    const NAME: &str = "disk";
    let role = if is_control_plane { Role::ControlPlane } else { Role::Worker };
    match missing_space(host, role).await {
        Ok(missing) if missing.is_empty() => {
            Check::passed(NAME, "the disks have enough free space for an upgrade")
        }
        Ok(missing) => {
            let missing = missing.join("; ");
            // Backups on another file system are worth more than the space that they would not free.
            let fix = if missing.contains(host.layout.backups().as_str()) {
                format!("free some space. `liftlock backups prune {node} --keep 1` removes old backups")
            } else {
                "free some space there".to_owned()
            };
            Check::failed(
                NAME,
                format!("the disks have too little free space for an upgrade: {missing}"),
                fix,
            )
        }
        Err(error) => Check::failed(NAME, format!("cannot measure the free disk space. Cause: {error}"), ""),
    }
}

async fn program(host: &Host, program: &str, node: &NodeName) -> Check {
    match host.packages.binary_version(program).await {
        Ok(version) => Check::passed(program, format!("{program} {version} is installed")),
        Err(error) => Check::failed(program, error.to_string(), format!("install {program} on {node}")),
    }
}

async fn packages(host: &Host) -> Check {
    const NAME: &str = "packages";
    if let Some(why) = host.packages.refresh_errors().lists {
        let fix = "repair the repositories. `liftlock versions` then refreshes the lists again";
        return Check::failed(
            NAME,
            format!("the last refresh of the package lists failed. Cause: {why}"),
            fix,
        );
    }
    let read = async {
        let source = host.packages.source().await?;
        host.packages.installed().await?;
        HostResult::Ok(source)
    };
    match read.await {
        Ok(source) => {
            Check::passed(NAME, format!("the source of packages is {}", in_words(&source.describe())))
        }
        Err(error) => Check::failed(NAME, format!("cannot read the installed packages. Cause: {error}"), ""),
    }
}

async fn runtime(host: &Host, node: &NodeName) -> Check {
    const NAME: &str = "container-runtime";
    let read = async {
        let endpoint = host.runtime.endpoint().await?;
        host.runtime.running().await?;
        HostResult::Ok(endpoint.url)
    };
    match read.await {
        Ok(url) => Check::passed(NAME, format!("the container runtime at {url} answers")),
        Err(error) => Check::failed(
            NAME,
            format!("the container runtime does not answer. Cause: {error}"),
            format!("check the runtime's service on {node}, for example with `systemctl status containerd`"),
        ),
    }
}

/// Asks the API server for this machine's Node, with the credentials of the kubelet.
async fn api_server(host: &Host, node: &NodeName) -> Check {
    const NAME: &str = "api-server";
    match host.kube.node().await {
        Ok(_) => Check::passed(NAME, "the API server answers the agent"),
        Err(error) => Check::failed(
            NAME,
            error.to_string(),
            format!(
                "to repeat the request, run `kubectl --kubeconfig /etc/kubernetes/kubelet.conf get node {node}` on \
                 {node}"
            ),
        ),
    }
}

/// Checks whether the API server on this control plane is ready. Uses the administrator's
/// credentials.
async fn own_api_server(host: &Host, node: &NodeName) -> Check {
    const NAME: &str = "own-api-server";
    let fix =
        || format!("to check the API server's container, run `crictl ps -a --name kube-apiserver` on {node}");
    match host.kube.own_api_server().await {
        Ok(own) if own.unready.is_empty() => {
            Check::passed(NAME, format!("the API server at {} is ready", own.address))
        }
        Ok(own) => Check::failed(
            NAME,
            format!("the API server at {} is not ready. Cause: {}", own.address, own.unready),
            fix(),
        ),
        Err(error) => Check::failed(NAME, error.to_string(), fix()),
    }
}

#[cfg(test)]
mod tests {
    use liftlock_agent_host::Space;
    use liftlock_model::{Shape, Twin};
    use liftlock_proto::v1::CheckResult;
    use liftlock_proto::version::KubernetesVersion;

    use super::*;

    /// The name and the suggested fix of each check that did not pass.
    fn problems(twin: &Twin, node: &str) -> Vec<(String, String)> {
        let host = twin.host(node);
        let checks = twin.drive(machine(&host, &node.parse().unwrap())).done().unwrap();
        assert!(checks.len() > 5, "{checks:?}");
        let failed = checks.into_iter().filter(|check| check.result() != CheckResult::Passed);
        failed.map(|check| (check.name, check.fix)).collect()
    }

    #[test]
    fn doctor_suggests_fixes_for_a_full_disk_and_for_missing_kubeadm() {
        let version = KubernetesVersion::new(1, 30, 4);
        let twin = Twin::new(Shape { control_planes: 1, workers: 1, version, offered: version });
        for node in ["cp1", "w1"] {
            let found = problems(&twin, node);
            assert!(found.is_empty(), "{found:?}");
        }
        twin.world().change("w1", |machine| {
            machine.mounts.insert("/usr".into(), Space { free: 0, total: 1 << 30, device: 7 });
            machine.packages.remove("kubeadm");
        });
        let found = problems(&twin, "w1");
        let [(disk, free), (kubeadm, install)] = found.as_slice() else { panic!("{found:?}") };
        assert_eq!((disk.as_str(), kubeadm.as_str()), ("disk", "kubeadm"));
        assert_eq!((free.as_str(), install.as_str()), ("free some space there", "install kubeadm on w1"));
        twin.world().change("w1", |machine| {
            machine.mounts.insert("/etc".into(), Space { free: 0, total: 1 << 30, device: 8 });
        });
        let (_, prune) = problems(&twin, "w1").remove(0);
        assert!(prune.contains("`liftlock backups prune w1 "), "{prune}");
    }
}
