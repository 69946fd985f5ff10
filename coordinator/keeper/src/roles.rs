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

use super::{Keeper, Result, State};

impl Keeper {
    /// Stores a node's role as soon as the role is clear from the node's facts. This is necessary
    /// only if the node's join token did not specify a role.
    pub(super) fn settle_role(&self, state: &mut State, node: &NodeName) -> Result<()> {
        let Some(enrolled) = state.saved.enrolled.get(node).filter(|enrolled| enrolled.role.is_none()) else {
            return Ok(());
        };
        let role = match state.facts.get(node).map(|reported| &reported.facts) {
            Some(facts) if facts.control_plane => NodeRole::ControlPlane,
            // Count the node as a worker only if its facts have no errors. If a node claims to be a
            // control plane and the claim is not confirmed, `within_role` clears `control_plane`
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

    /// Removes the facts that this node is not allowed to report. Only a known control plane may
    /// claim to be a control plane, or report facts about the cluster. If any other node sends such
    /// a claim or such facts, this function removes the claim and the cluster facts, and adds an
    /// error to `facts`.
    pub(super) fn within_role(&mut self, node: &NodeName, facts: v1::NodeFacts) -> v1::NodeFacts {
        self.unconfirmed.remove(node);
        if !(facts.control_plane || facts.cluster.is_some()) || self.is_control_plane(node) {
            return facts;
        }
        let why = if self.role(node).is_some() {
            "it was enrolled as a worker"
        } else {
            self.unconfirmed.insert(node.clone(), facts.clone());
            "no other control plane has confirmed its role"
        };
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
            errors,
            ..facts
        }
    }

    /// Restores the unfiltered facts of each node that is now confirmed as a control plane.
    ///
    /// A node counts as a control plane only after a known control plane has confirmed this role.
    /// Until then, [`Self::within_role`] removes the claimed role and the cluster facts from the
    /// node's report.
    pub(super) fn confirm_control_planes(&mut self) {
        let confirmed: Vec<NodeName> =
            self.unconfirmed.keys().filter(|node| self.is_control_plane(node)).cloned().collect();
        for node in confirmed {
            if let Some((facts, reported)) = self.unconfirmed.remove(&node).zip(self.facts.get_mut(&node)) {
                reported.facts = facts;
            }
        }
    }

    fn is_control_plane(&self, node: &NodeName) -> bool {
        if let Some(role) = self.role(node) {
            return role == NodeRole::ControlPlane;
        }
        let listed = self
            .cluster()
            .into_iter()
            .flat_map(|cluster| &cluster.nodes)
            .find(|one| one.name == node.as_str());
        let planned = self.planned(node).map(|(planned, _)| planned.role.is_control_plane());
        let is_known = |other: &NodeName| self.role(other) == Some(NodeRole::ControlPlane);
        let is_first = || !self.saved.enrolled.keys().chain(self.sessions.keys()).any(is_known);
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
