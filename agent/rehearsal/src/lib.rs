//! Rehearses an upgrade on one node. The target's own programs run in a
//! [sandbox](liftlock_agent_host::sandbox) with the settings that they will get. Nothing here knows
//! what a release of Kubernetes changes.
//!
//! | module | job |
//! |---|---|
//! | `kubeadm` | lets kubeadm render the node's future files |
//! | `changes` | compares them with the present ones |
//! | `kubelet`, `static_pods`, `addons` | try the programs that read these files |
//! | `servers`, `stored_objects` | start etcd and the API server on a copy of the data, and read it |
//! | `etcd_copy`, `external_etcd` | make that copy, and run it if etcd is not kubeadm's |
//! | `dropped_fields` | finds the fields that an earlier API server does not know |
//! | `stage` | runs a program, and decides what its failure means |
//! | `complaint` | finds a program's complaint in its output, and the setting that it is about |

mod addons;
mod changes;
mod complaint;
mod dropped_fields;
mod etcd_copy;
mod external_etcd;
mod kubeadm;
mod kubelet;
mod servers;
mod stage;
mod static_pods;
mod stored_objects;
#[cfg(test)]
mod tests;

use liftlock_agent_host::{Host, HostResult, Lines};
use liftlock_agent_node::backup::Folder;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Role;
use liftlock_proto::rehearsal::Target;
use liftlock_proto::v1::{RehearsalCheck, RehearsalVerdict, UpgradeRehearsal};

pub use crate::servers::uses_kms;
use crate::stage::Stage;
use crate::static_pods::Component;

/// Rehearses the node's upgrade to `target`, whose packages and images must be on the node.
/// Changes nothing, and never fails: what cannot be rehearsed is reported as such.
pub async fn rehearse(host: &Host, node: &NodeName, target: Target, lines: &dyn Lines) -> UpgradeRehearsal {
    staged(host, lines, |stage| async move { run(&stage, node, target).await }).await
}

/// Lets the API server in a control plane's `backup` read a copy of today's data. Like [`rehearse`],
/// it changes nothing and never fails.
pub async fn rehearse_rollback(host: &Host, backup: &Folder, lines: &dyn Lines) -> UpgradeRehearsal {
    let checks = |stage| async move {
        let (etcd, api_server) = Component::from_backup(host, backup).await?;
        Ok(servers::check(&stage, etcd.as_ref(), &api_server, true).await)
    };
    staged(host, lines, checks).await
}

async fn staged<'a, Checks>(
    host: &'a Host,
    lines: &'a dyn Lines,
    run: impl FnOnce(Stage<'a>) -> Checks,
) -> UpgradeRehearsal
where
    Checks: Future<Output = HostResult<Vec<RehearsalCheck>>>,
{
    let began = host.clock.monotonic();
    let checks = match Stage::open(host, lines).await {
        Ok(stage) => run(stage).await.map_err(|error| error.to_string()),
        Err(why) => Err(why),
    };
    let took = host.clock.monotonic().saturating_sub(began);
    let rehearsal =
        checks.map_or_else(UpgradeRehearsal::none, |checks| UpgradeRehearsal { checks, duration_ms: 0 });
    UpgradeRehearsal { duration_ms: took.as_millis().try_into().unwrap_or(u64::MAX), ..rehearsal }
}

async fn run(stage: &Stage<'_>, node: &NodeName, target: Target) -> HostResult<Vec<RehearsalCheck>> {
    let is_first = target.role == Role::FirstControlPlane;
    if let Some(release) = target.only_etcd {
        let (etcd, api_server) = Component::with_etcd_release(stage.host, release).await?;
        let on_data = is_first && !etcd.as_ref().is_some_and(Component::loses_a_minor);
        return Ok(servers::check(stage, etcd.as_ref(), &api_server, on_data).await);
    }
    let rendered = match kubeadm::render(stage, node, target).await? {
        Ok(rendered) => rendered,
        Err(check) if check.verdict() == RehearsalVerdict::Refused => return Ok(vec![check]),
        // Every other check needs kubeadm's files.
        Err(check) => {
            return Ok(UpgradeRehearsal::none(format!("kubeadm cannot run. Cause: {}", check.text)).checks);
        }
    };
    let mut checks = vec![rendered.check(), kubelet::check(stage, &rendered).await];
    if target.role.is_control_plane() {
        checks.extend(static_pods::check(stage, &rendered, is_first).await?);
    }
    if is_first && !rendered.goes_back {
        checks.extend(addons::check(stage, &rendered).await);
    }
    Ok(checks)
}
