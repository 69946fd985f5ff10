//! Keeps `kubeadm reset` from deleting an etcd member that the quorum needs.
//!
//! kubeadm deletes the member's data even if it has failed to remove the member from etcd. So the
//! other members must have a quorum while this one still counts.

use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{EtcdMember, HostResult};
use liftlock_proto::argv;
use liftlock_proto::message::without_hints;
use liftlock_proto::plan::Role;

use crate::disturbance::quorum::{healthy, wait_until};
use crate::kubeadm::traces::has_etcd_data;

/// Waits until etcd can do without this control plane's member.
///
/// # Errors
///
/// Fails after five minutes if the member is needed, or if that cannot be found out.
pub(super) async fn wait(cx: &Context) -> Result<(), StepFailure> {
    if !may_have_member(cx).await? {
        return Ok(());
    }
    let spared = wait_until(cx, "etcd can do without this node's member", || check(cx));
    cx.timed(TimeSpent::Wait, spared).await.map_err(|failure| {
        StepFailure::Refused(format!(
            "{0} was not reset, because etcd may need its member. Cause: {1}. Hint: Bring the other control \
             planes back, then run `liftlock retry {0}`. Hint: If all of them work, remove this member with \
             etcdctl, run `{2}` on {0}, and then retry",
            cx.node,
            without_hints(&failure.to_string()),
            argv::kubeadm_reset(Role::ControlPlane).join(" ")
        ))
    })
}

/// Only a reset removes both files, and a reset that has come so far must end.
async fn may_have_member(cx: &Context) -> HostResult<bool> {
    let (files, layout) = (&cx.host.files, &cx.host.layout);
    let is_set_up = files.exists(&layout.manifests().join("etcd.yaml")).await?
        || files.exists(&layout.admin_kubeconfig()).await?;
    Ok(is_set_up && has_etcd_data(cx).await?)
}

async fn check(cx: &Context) -> Result<(), StepFailure> {
    let api = cx.host.kube.kubeadm_config_version().await;
    if let Ok(members) = cx.host.etcd.members().await {
        return judge(&members);
    }
    // The member is down, is a learner, or has no quorum. If the API answers before and after the
    // failed request, the quorum does not come from this member.
    api?;
    cx.host.kube.kubeadm_config_version().await?;
    Ok(())
}

fn judge(members: &[EtcdMember]) -> Result<(), StepFailure> {
    let voters = || members.iter().filter(|member| !member.learner);
    let (all, others) = (voters().count(), voters().filter(|one| !one.local && healthy(one).is_ok()).count());
    // Neither of two members is ever spare, so there kubeadm's removal must succeed.
    let needed = if all == 2 { 1 } else { all / 2 + 1 };
    if others >= needed || !voters().any(|member| member.local) {
        return Ok(());
    }
    Err(StepFailure::Unproven(format!(
        "the quorum needs {needed} other healthy members, but etcd has {others}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disturbance::quorum::tests::members;

    // Invariant: REPLACE-1
    #[test]
    fn member_is_spare_if_the_others_have_a_quorum_while_it_counts() {
        for (all, down, is_spare) in [
            (1, 0, false),
            (2, 0, true),
            (2, 1, false),
            (3, 0, true),
            (3, 1, false),
            (4, 1, false),
            (5, 1, true),
        ] {
            let mut members = members(all);
            for member in &mut members {
                member.local = member.id == 1;
                if member.id > all - down {
                    member.status = Err("connection refused".to_owned());
                }
            }
            assert_eq!(judge(&members).is_ok(), is_spare, "{down} of {all} are down");
        }
    }
}
