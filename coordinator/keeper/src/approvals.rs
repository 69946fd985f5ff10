//! Stores operators' signatures, and sends them to agents with each order.
//!
//! If an order lacked signatures, the agent would refuse it, and the node would count as failed. So
//! the coordinator does not send such an order. The rollout waits until an operator signs.

use std::collections::BTreeSet;

use liftlock_core::approval::{Approved, MAX_DIGESTS, Proposal, Received, Terms};
use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::plan::membership::Membership;
use liftlock_core::plan::path::Path;
use liftlock_core::rollout::Kind;
use liftlock_core::rollout::NodeState;
use liftlock_core::rollout::decide::Decision;
use liftlock_core::rollout::membership::rollback_steps;
use liftlock_proto::checksums::is_sha256;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{OnFailure, Plan, Purpose};
use liftlock_proto::v1;
use liftlock_store::records::Change;
use liftlock_trust::approval::{MAX_SIGNATURES, Signature, Signed, Work};

use super::{Keeper, KeeperError, Result, State};

/// The coordinator treats a signature as expired this many milliseconds before its real expiry. The
/// margin is needed because a signed message takes time to reach the node, and because the node's
/// clock may be ahead.
const MARGIN_MS: u64 = 30_000;

impl Keeper {
    /// Returns the current [`Terms`] for the plans in `path`. An operator signs the terms together
    /// with the plans. Also returns the fingerprints of the signing keys that connected agents
    /// accept.
    pub fn terms_for(&self, path: &Path) -> (Terms, Vec<String>) {
        let state = self.lock();
        (state.terms(path.plans(), self.clock.unix_ms()), state.signer_keys())
    }

    /// The most signatures that a connected agent requires.
    pub fn signatures_required(&self) -> u32 {
        let state = self.lock();
        let required =
            state.sessions.all().values().filter_map(|session| Some(session.signers.as_ref()?.required));
        required.max().unwrap_or(0).try_into().unwrap_or(u32::MAX)
    }

    /// Returns the [`Proposal`] that operators must sign for the current rollout. Also returns the
    /// list of operators who have already signed.
    pub fn proposal(&self) -> Result<v1::GetProposalResponse> {
        let state = self.lock();
        let approved = state.to_sign(self.clock.unix_ms())?;
        let entry = |Received { operator, signed, .. }: &Received| v1::SignatureEntry {
            operator: operator.clone(),
            key: signed.key.clone(),
            purpose: signed.purpose.into(),
            expires_at_ms: signed.expires_at_ms,
        };
        Ok(v1::GetProposalResponse {
            signatures: approved.signatures.iter().map(entry).collect(),
            proposal: Some(approved.proposal().clone().into()),
            signer_keys: state.signer_keys(),
        })
    }

    /// Stores an operator's signature for the current rollout. The signature covers the plans and
    /// `terms`. It replaces any earlier signature with the same key and the same purpose (upgrade
    /// or rollback).
    pub fn approve(&self, terms: Terms, signature: Signature, operator: &str) -> Result<()> {
        if terms.package_digests.len() > MAX_DIGESTS
            || !terms.package_digests.iter().all(|sum| is_sha256(sum))
        {
            return Err(KeeperError::Invalid(format!(
                "a signed plan can list at most {MAX_DIGESTS} packages, and must give the SHA-256 checksum \
                 of each"
            )));
        }
        let mut state = self.lock();
        let mut approved = state.to_sign(self.clock.unix_ms())?;
        if approved.signatures.is_empty() {
            // Refuse a signature whose timestamp is in the future. The timestamp comes from the
            // first signer's machine, which cannot tell that its own clock is wrong. So the
            // coordinator must check.
            if terms.is_from_the_future(self.clock.unix_ms()) {
                return Err(KeeperError::NotNow(
                    "the signature is dated in the future. Cause: your machine's clock is ahead of the \
                     coordinator's. Hint: Correct whichever clock is wrong, and sign again"
                        .to_owned(),
                ));
            }
            approved = approved.with_terms(terms);
        }
        let signed = signature.verify(&approved.root()).ok_or_else(|| {
            KeeperError::NotNow(
                "the signature does not match the current rollout. Note: This can happen if two operators \
                 sign the rollout at the same time. Hint: Run `liftlock approve` again"
                    .to_owned(),
            )
        })?;
        if !state.signer_keys().contains(&signed.key) {
            return Err(KeeperError::NotNow(format!(
                "no connected agent accepts signatures made with the key {}. Hint: Add this key to `keys` \
                 under [signing] in /etc/liftlock/agent.toml on the nodes, and restart liftlock-agent",
                signed.key
            )));
        }
        let what = if signed.purpose == Purpose::RollBack { "rollback" } else { "plan" };
        let record = self
            .record(HistoryKind::PlanSigned, format!("the {what} was signed with the key {}", signed.key));
        let plan = Some(state.require_rollout()?.1.plan.id.clone());
        let history = vec![HistoryRecord { plan, operator: Some(operator.to_owned()), ..record }];
        approved
            .signatures
            .retain(|old| (&old.signed.key, old.signed.purpose) != (&signed.key, signed.purpose));
        if approved.signatures.len() >= MAX_SIGNATURES {
            return Err(KeeperError::NotNow(format!(
                "a rollout can have at most {MAX_SIGNATURES} signatures"
            )));
        }
        approved.signatures.push(Received { operator: operator.to_owned(), signature, signed });
        self.commit(&mut state, Change { approved: Some(approved), history, ..Change::default() })?;
        state.reset_gate_recheck();
        self.advance(&mut state);
        Ok(())
    }
}

impl State {
    /// Makes the [`Proposal`] that operators must sign for this path. `number` is the number of the
    /// path's first rollout. Returns `None` if no connected agent requires signatures.
    pub(super) fn propose(&self, number: u64, path: &Path, now_ms: u64) -> Option<Approved> {
        let unsigned = self.accept_unsigned_plans();
        if !unsigned.is_empty() {
            tracing::warn!(
                agents = unsigned.len(),
                "some agents do not check the signatures of plans, so anyone who controls the coordinator \
                 also controls their nodes. Hint: Run `liftlock doctor` to see what to do"
            );
        }
        (unsigned.len() < self.sessions.all().len()).then(|| {
            let terms = self.terms(path.plans(), now_ms);
            Approved::new(number, Proposal { plans: path.plans().cloned().collect(), terms })
        })
    }

    /// The connected nodes whose agents require no signatures.
    pub(super) fn accept_unsigned_plans(&self) -> Vec<&NodeName> {
        self.sessions
            .all()
            .iter()
            .filter(|(_, session)| session.signers.is_none())
            .map(|(node, _)| node)
            .collect()
    }

    /// Returns the proof that operators have signed this node's part of the current rollout. The
    /// node's agent checks this proof.
    pub(super) fn approval_for(&self, node: &NodeName) -> Option<v1::Approval> {
        let (approved, stop) = self.approved()?;
        approved.approval(stop, node)
    }

    /// Says why a node waits, if the order in `decision` lacks signatures that its agent requires.
    pub(super) fn awaited_signatures(
        &self,
        decision: &Decision,
        now_ms: impl FnOnce() -> u64,
    ) -> Option<String> {
        let (node, purpose) = match decision {
            Decision::Prepare { node } => (node, Purpose::Raise),
            Decision::Grant { node, purpose } => (node, *purpose),
            Decision::Resume { .. } | Decision::Tidy { .. } => return None,
        };
        let why = self.missing_signatures(node, purpose, now_ms())?;
        Some(format!("{node} must wait. Cause: {why}"))
    }

    /// Says which node waits for signatures, if one does. `now_ms` is in milliseconds since the Unix epoch.
    pub(super) fn unsigned(&self, now_ms: u64) -> Option<String> {
        let rollout = self.rollout()?;
        let pending = rollout
            .nodes_that_are(&[Kind::Pending])
            .map(|(planned, _)| Decision::Prepare { node: planned.name.clone() });
        let due = rollout
            .due(now_ms)
            .into_iter()
            .flatten()
            .map(|(planned, purpose)| Decision::Grant { node: planned.name.clone(), purpose });
        let is_final = rollout.is_final();
        pending
            .filter(|_| !is_final)
            .chain(due)
            .find_map(|decision| self.awaited_signatures(&decision, || now_ms))
    }

    /// Describes the signatures that the plan still lacks, or returns `None` if it lacks none. The
    /// required signatures depend on `purpose` and on the node's agent.
    pub(super) fn missing_signatures(
        &self,
        node: &NodeName,
        purpose: Purpose,
        now_ms: u64,
    ) -> Option<String> {
        let signers = self.sessions.get(node)?.signers.as_ref()?;
        let received = self.approved().into_iter().flat_map(|(approved, _)| &approved.signatures);
        let signed: Vec<Signed> = received.map(|received| received.signed.clone()).collect();
        let work = if purpose == Purpose::Raise { Work::Upgrade } else { self.rollback_of(node) };
        signers.check(work, &signed, now_ms.saturating_add(MARGIN_MS)).err().map(|why| why.to_string())
    }

    /// Returns which kind of rollback this node needs. The kind decides which signatures the node's
    /// agent requires.
    fn rollback_of(&self, node: &NodeName) -> Work {
        let Some((plan, (planned, state))) =
            self.rollout().and_then(|rollout| Some((&rollout.plan, rollout.node(node)?)))
        else {
            return Work::RollBackOnOrder;
        };
        let is_done = match state {
            NodeState::ToRollBack { lease, .. } => {
                self.saved.history_of(lease.token).any(|record| record.kind == HistoryKind::LeaseEnded)
            }
            _ => false,
        };
        Work::rollback(
            is_done || rollback_steps(plan, planned).is_some(),
            plan.policy.on_failure == OnFailure::RollBackCluster,
        )
    }

    /// Returns the stored [`Proposal`] with its signatures. Also returns the index of the current
    /// rollout's plan in this proposal.
    fn approved(&self) -> Option<(&Approved, usize)> {
        let ((number, rollout), approved) = self.saved.newest().zip(self.saved.approved.as_ref())?;
        Some((approved, approved.stop_of(number, &rollout.plan)?))
    }

    /// Returns the [`Proposal`] that operators must sign for the current rollout. If no proposal is
    /// stored, makes one that contains only the rollout's current plan. Until the first operator
    /// signs, each call recomputes the proposal's [`Terms`] from the newest facts.
    fn to_sign(&self, now_ms: u64) -> Result<Approved> {
        let (number, rollout) = self.require_rollout()?;
        if rollout.is_final() {
            return Err(KeeperError::NotNow(format!(
                "the rollout of plan {} has ended, so there is nothing to sign",
                rollout.plan.id
            )));
        }
        Ok(match self.approved() {
            Some((approved, _)) if !approved.signatures.is_empty() => approved.clone(),
            Some((approved, _)) => approved.with_terms(self.terms(&approved.proposal().plans, now_ms)),
            None => {
                let plans = vec![Plan::clone(&rollout.plan)];
                Approved::new(number, Proposal { terms: self.terms(&plans, now_ms), plans })
            }
        })
    }

    fn terms<'a>(&self, plans: impl IntoIterator<Item = &'a Plan>, now_ms: u64) -> Terms {
        let joining = plans.into_iter().filter_map(Membership::of).flat_map(|membership| membership.joins);
        let key = |node: NodeName| Some((node.to_string(), self.sessions.get(&node)?.invitation_key.clone()));
        Terms {
            proposed_at_ms: now_ms,
            cluster_ca: self.facts.cluster_ca(),
            invitation_keys: joining.filter_map(key).collect(),
            package_digests: Vec::new(),
        }
    }

    fn signer_keys(&self) -> Vec<String> {
        let signers = self.sessions.all().values().filter_map(|session| session.signers.as_ref());
        signers.flat_map(|signers| &signers.keys).collect::<BTreeSet<_>>().into_iter().cloned().collect()
    }
}
