//! Decides which nodes are control planes. Plans and gates depend on what control planes report
//! about the cluster, so a worker must not be able to send such a report.
//!
//! A node's role comes from its join token, or from the plan under which it joined. If the token
//! names no role, the role comes from the first facts that the node reports. If these facts claim
//! that the node is a control plane, a known control plane must confirm the claim. If the
//! coordinator knows no control plane yet, it accepts the claim without confirmation.

use liftlock_core::rollout::membership::under_lease;
use liftlock_core::rollout::{Event, NodeState};
use liftlock_identity::scope::NodeRole;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Purpose;
use liftlock_proto::step::Step;
use liftlock_proto::v1;
use liftlock_store::records::{Change, Enrolled};

use super::{Keeper, KeeperError, Result, State};

impl Keeper {
    /// Stores a node's role as soon as the role is clear from the node's facts. This is necessary
    /// only if the node's join token did not specify a role.
    pub(super) fn settle_role(&self, state: &mut State, node: &NodeName) -> Result<()> {
        let Some(enrolled) = state.saved.enrolled.get(node).filter(|enrolled| enrolled.role.is_none()) else {
            return Ok(());
        };
        let role = match state.facts.get(node) {
            Some(facts) if facts.control_plane => NodeRole::ControlPlane,
            // Count the node as a worker only if its facts have no errors. If a node claims to be a
            // control plane and the claim is not confirmed, `report_facts` clears `control_plane`
            // and adds an error. Such a node must not count as a worker.
            Some(facts) if !facts.not_joined && facts.errors.is_empty() => NodeRole::Worker,
            _ => return Ok(()),
        };
        let enrolled = Some((node.clone(), Enrolled { role: Some(role), ..enrolled.clone() }));
        Ok(self.commit(state, Change { enrolled, ..Change::default() })?)
    }
}

impl State {
    /// Returns a node's stored role. If no role is stored, returns the role in the node's
    /// certificate. Returns `None` if the role is unknown.
    pub(super) fn role(&self, node: &NodeName) -> Option<NodeRole> {
        let stored = self.saved.enrolled.get(node).and_then(|enrolled| enrolled.role);
        stored.or_else(|| self.sessions.get(node)?.certificate.as_ref()?.scope.node_role())
    }

    /// Takes the facts of a node, as far as its role allows. Only a known control plane may claim to
    /// be a control plane, or report facts about the cluster.
    pub(super) fn report_facts(
        &mut self,
        node: &NodeName,
        mut facts: v1::NodeFacts,
        at_ms: u64,
    ) -> Result<()> {
        // Ignore the number of a request that this coordinator process has not sent.
        let answers = if facts.answers <= self.sessions.last_question() { facts.answers } else { 0 };
        let is_doubtful = (facts.control_plane || facts.cluster.is_some()) && !self.is_control_plane(node);
        let has_role = self.role(node).is_some();
        if is_doubtful && has_role {
            facts = without_claim(node, facts, "it was enrolled as a worker");
        }
        if !self.facts.take_inventory(node, &mut facts) {
            return Err(KeeperError::NotNow(format!(
                "the agent on {node} sent changes to a report that the coordinator does not have. Note: The \
                 agent sends the whole report when it has connected again"
            )));
        }
        let unconfirmed = (is_doubtful && !has_role).then(|| facts.clone());
        if unconfirmed.is_some() {
            facts = without_claim(node, facts, "no other control plane has confirmed its role");
        }
        self.facts.insert(node, facts, unconfirmed, answers, at_ms);
        let confirmed: Vec<NodeName> =
            self.facts.unconfirmed().filter(|node| self.is_control_plane(node)).cloned().collect();
        for node in confirmed {
            self.facts.confirm(&node);
        }
        Ok(())
    }

    fn is_control_plane(&self, node: &NodeName) -> bool {
        if let Some(role) = self.role(node) {
            return role == NodeRole::ControlPlane;
        }
        let listed = self.facts.report().object(node);
        let planned = self.planned(node).map(|(planned, _)| planned.role.is_control_plane());
        let is_known = |other: &NodeName| self.role(other) == Some(NodeRole::ControlPlane);
        let is_first = || !self.saved.enrolled.keys().chain(self.sessions.all().keys()).any(is_known);
        listed.map(|listed| listed.control_plane).or(planned).unwrap_or_else(is_first)
    }

    /// If this event changes a node's role, returns the node's updated record. A new machine gets
    /// its role when it gets the lease to run `kubeadm join`. After `kubeadm reset`, a node counts
    /// as a worker.
    pub(super) fn role_after(&self, event: &Event) -> Option<(NodeName, Enrolled)> {
        let (node, role) = match event {
            Event::LeaseGranted { node, purpose: Purpose::Raise, .. } => {
                let joins_as = self.planned(node)?.0.steps.iter().find_map(|step| match step {
                    Step::KubeadmJoin { role, .. } => Some(*role),
                    _ => None,
                })?;
                (node, if joins_as.is_control_plane() { NodeRole::ControlPlane } else { NodeRole::Worker })
            }
            Event::LeaseEnded { node, failure: None, .. } => {
                let (planned, NodeState::Leased { purpose, .. }) = self.planned(node)? else { return None };
                let (steps, _) = under_lease(&self.rollout()?.plan, planned, *purpose);
                steps.iter().find(|step| matches!(step, Step::KubeadmReset { .. }))?;
                (node, NodeRole::Worker)
            }
            _ => return None,
        };
        Some((node.clone(), Enrolled { role: Some(role), ..self.saved.enrolled.get(node)?.clone() }))
    }
}

/// Replaces a node's claim to be a control plane, and its facts about the cluster, with an error.
fn without_claim(node: &NodeName, facts: v1::NodeFacts, why: &str) -> v1::NodeFacts {
    let mut errors = vec![format!(
        "this node reports that it is a control plane, but {why}. Note: The coordinator ignores what \
         {node} reports about the cluster. Hint: If {node} really is a control plane, enrol it again \
         with `liftlock token create --nodes {node} --role control-plane`"
    )];
    errors.extend(facts.errors);
    v1::NodeFacts {
        control_plane: false,
        cluster: None,
        control_plane_version: String::new(),
        controllers_version: String::new(),
        errors,
        ..facts
    }
}
