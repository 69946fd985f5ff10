//! Removes a node's member from etcd after the node has left the cluster. The other members must
//! have a quorum.
//!
//! A dead member still counts towards the size of the quorum. So Liftlock removes the dead member
//! before it adds a new one. For example, suppose that one of three members is dead. Adding a
//! fourth member would increase the quorum to three. But only two members would be running until
//! the new one has started (<https://etcd.io/docs/v3.5/op-guide/runtime-configuration/>, "Replace a
//! failed machine"; and etcd's FAQ, "Should I add a member before removing an unhealthy member?").

use async_trait::async_trait;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::{EtcdMember, HostResult};
use liftlock_proto::name::NodeName;

use crate::disturbance::quorum::healthy;
use crate::kubeadm::command::RETRY;

pub(crate) struct RemoveEtcdMember {
    pub(crate) member: NodeName,
}

impl RemoveEtcdMember {
    async fn members(cx: &Context) -> HostResult<Vec<EtcdMember>> {
        cx.timed(TimeSpent::Wait, cx.host.etcd.members()).await
    }

    fn of<'a>(&self, members: &'a [EtcdMember]) -> Option<&'a EtcdMember> {
        members.iter().find(|member| member.name == self.member.as_str())
    }

    /// Checks that the etcd member `leaver` may be removed. Fails if the member still answers,
    /// because this shows that its node has not left the cluster. Also fails if the other members
    /// have no quorum. They need a quorum to agree on the removal and to keep working afterwards.
    fn judge(&self, members: &[EtcdMember], leaver: &EtcdMember) -> Result<(), StepFailure> {
        if leaver.status.is_ok() {
            return Err(StepFailure::Refused(format!(
                "cannot remove the etcd member {0}, because it is still running. Hint: Switch off {0}, or \
                 run `kubeadm reset` on {0}. Then run `liftlock retry` for the failed node",
                self.member
            )));
        }
        let voters: Vec<&EtcdMember> = members.iter().filter(|member| !member.learner).collect();
        let well = voters.iter().filter(|member| healthy(member).is_ok()).count();
        let quorum = voters.len() / 2 + 1;
        if well >= quorum {
            return Ok(());
        }
        Err(StepFailure::Unproven(format!(
            "cannot remove the etcd member {}, because etcd has no quorum. Note: A quorum needs {quorum} \
             healthy voting members, but etcd has only {well} of {}. Hint: Repair the other members, then \
             run `liftlock retry` for the failed node",
            self.member,
            voters.len()
        )))
    }
}

#[async_trait]
impl StepRunner for RemoveEtcdMember {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let there = self.of(&Self::members(cx).await?).is_some();
        Ok(if there { Observed::Absent } else { Observed::Done })
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let members = Self::members(cx).await?;
        let Some(leaver) = self.of(&members) else { return Ok(()) };
        self.judge(&members, leaver)?;
        cx.reporter
            .line(cx.step, &format!("removing the member {} (ID {:x}) from etcd", self.member, leaver.id));
        Ok(cx.host.etcd.remove_member(&cx.permit()?, leaver.id).await?)
    }

    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        if self.of(&Self::members(cx).await?).is_some() {
            return Ok(());
        }
        Err(StepFailure::Refused(format!(
            "the etcd member {} was removed, and the removal cannot be rolled back. Note: If that machine \
             joins the cluster again, it gets a new etcd member",
            self.member
        )))
    }

    fn policy(&self) -> StepPolicy {
        StepPolicy { attempts: 3, ..RETRY }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disturbance::quorum::tests::members;

    // Invariant: REPLACE-1
    #[test]
    fn dead_etcd_member_is_removed_only_if_the_other_members_have_a_quorum() {
        for (well, dead, goes) in
            [(1, 1, false), (2, 1, true), (1, 2, false), (3, 1, true), (2, 2, false), (3, 2, true)]
        {
            let mut members = members(well + dead);
            for member in members.iter_mut().filter(|member| member.id > well) {
                member.status = Err("connection refused".to_owned());
            }
            let leaver = members.last().unwrap();
            let step = RemoveEtcdMember { member: leaver.name.parse().unwrap() };
            assert_eq!(step.judge(&members, leaver).is_ok(), goes, "{well} well, {dead} dead");
        }
    }

    #[test]
    fn etcd_learners_do_not_count_toward_the_quorum() {
        let mut members = members(4);
        members[3].learner = true;
        for dead in &mut members[1..3] {
            dead.status = Err("connection refused".to_owned());
        }
        let step = RemoveEtcdMember { member: "cp3".parse().unwrap() };
        let why = step.judge(&members, &members[2]).unwrap_err().to_string();
        assert!(why.contains("needs 2 healthy voting members, but etcd has only 1 of 3"), "{why}");
    }

    // Invariant: ETCD-5
    #[test]
    fn etcd_member_is_never_removed_while_it_still_responds() {
        let members = members(3);
        let step = RemoveEtcdMember { member: "cp3".parse().unwrap() };
        let refused = step.judge(&members, &members[2]).unwrap_err().to_string();
        assert!(refused.contains("cp3, because it is still running"), "{refused}");
    }
}
