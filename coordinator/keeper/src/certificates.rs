//! Issues, renews and revokes the certificates of agents and users.

use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::time::Duration;

use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::plan::membership::Membership;
use liftlock_core::rollout::{Phase, Rollout};
use liftlock_identity::authority::{AGENT_LIFE, CheckedRequest, IdentityError, OLD_LIFE, USER_LIFE, now_s};
use liftlock_identity::revocation::Revocation;
use liftlock_identity::rotation;
use liftlock_identity::scope::Scope;
use liftlock_identity::subject::{Peer, Role, Subject};
use liftlock_identity::token::{TokenRecord, TokenRefused};
use liftlock_proto::name::NodeName;
use liftlock_proto::v1;
use liftlock_store::records::{Change, Enrolled, Issued};
use liftlock_view::time::{format_timestamp, from_unix_ms};

use super::storing::ignore_store_error;
use super::tokens::{about, node_of};
use super::{Keeper, KeeperError, Result, State};

/// The maximum age of a certificate that an agent can exchange for a new one, in seconds (30 days).
/// Even an expired certificate can be exchanged. So if a node or the coordinator was switched off
/// for a while, the upgrade can continue without an operator.
const REPLACEABLE_FOR: i64 = 30 * 24 * 3600;

/// The coordinator does not issue a certificate whose validity starts more than this many seconds
/// in the future.
///
/// The reason is that a TLS server refuses a not-yet-valid certificate without telling the client
/// why.
const LONGEST_WAIT: i64 = 60;

/// The certificates that a client gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certified {
    /// The client's own certificate, in PEM format.
    pub certificate_pem: String,
    /// The CA certificates that the client must trust, in PEM format.
    pub ca_pem: String,
    /// The time until the certificate becomes valid. This is zero unless the owner's earlier
    /// certificates were revoked a moment ago.
    pub valid_in: Duration,
}

impl Keeper {
    /// Issues a certificate to a client that has no valid one. The client has a join token or a
    /// registered SSH key, or is an agent whose certificate has expired. If the client uses a token, the keeper records
    /// this use in the store before it returns the certificate.
    pub fn enroll(&self, request: &v1::EnrollRequest) -> Result<Certified> {
        let mut state = self.lock();
        let certificate_pem = if !request.ssh_signature.is_empty() {
            self.log_in(&mut state, request)?
        } else if request.expired_certificate_pem.is_empty() {
            self.redeem_token(&mut state, request)?
        } else {
            self.replace_expired(&mut state, request)?
        };
        let from_ms =
            Peer::of_pem(&certificate_pem).map_or(0, |peer| peer.not_before_s.unsigned_abs() * 1000);
        let valid_in = Duration::from_millis(from_ms.saturating_sub(self.clock.unix_ms()));
        Ok(Certified { certificate_pem, ca_pem: self.authority.trusted_pem(), valid_in })
    }

    fn redeem_token(&self, state: &mut State, request: &v1::EnrollRequest) -> Result<String> {
        let (id, now_ms) = (&request.token_id, self.clock.unix_ms());
        let token = state.saved.tokens.get(id).cloned().ok_or(TokenRefused::Unknown)?;
        token.check(id, &request.token_secret, &request.subject, now_ms)?;
        // Parse the certificate signing request only after the token's secret has been checked.
        // Until that check, the client is unauthenticated.
        let key = CheckedRequest::parse(&request.csr_der)?;
        token.check_key(id, &key.key_sha256)?;
        let node = node_of(&token.subject);
        let life_s = match node {
            Some(_) if request.replaces_expired => AGENT_LIFE,
            Some(_) => OLD_LIFE,
            None => USER_LIFE,
        };
        let (certificate_pem, issued) = self.certify(state, &key, &token.subject, &token.scope, life_s)?;
        if token.used_for.is_none() {
            let kind = if node.is_some() { HistoryKind::NodeEnrolled } else { HistoryKind::TokenUsed };
            let history = vec![about(&token, self.record(kind, format!("{} has enrolled", token.subject)))];
            let (role, signed_by) = (token.scope.node_role(), Some(issued.signed_by.clone()));
            let certificate = request.replaces_expired.then_some(issued);
            let enrolled =
                node.map(|node| (node, Enrolled { at_ms: now_ms, next_agent: None, role, certificate }));
            let tokens =
                [(id.clone(), TokenRecord { used_for: Some(key.key_sha256), signed_by, ..token })].into();
            self.commit(state, Change { history, tokens, enrolled, ..Change::default() })?;
        }
        Ok(certificate_pem)
    }

    /// Replaces an agent's expired certificate with a new certificate for the same key. The
    /// replacement is safe: the request must be signed with that key, and only the key's owner can
    /// use the new certificate. Only the agent's newest key is accepted, so a thief cannot get a
    /// certificate for an older key in this way.
    fn replace_expired(&self, state: &mut State, request: &v1::EnrollRequest) -> Result<String> {
        // Give the same error for every refusal, so that the unauthenticated client does not learn
        // the exact reason.
        let refused = || {
            KeeperError::Denied(
                "the agent's certificate cannot be replaced. Cause: it is too old, it was revoked, or its \
                 node has left the cluster. Hint: Run `liftlock token create --nodes NAME` on the \
                 coordinator's machine, then run the printed command on the node"
                    .to_owned(),
            )
        };
        let node: NodeName = request.subject.parse().map_err(|_| refused())?;
        let (subject, key) = (Subject::agent(&node), CheckedRequest::parse(&request.csr_der)?);
        let newest = state.saved.enrolled.get(&node).and_then(|enrolled| enrolled.certificate.as_ref());
        // If the agent presents an expired certificate that is newer than the stored one, accept it
        // too. After a restore from a backup, the store may lack the agent's newest certificate.
        let presented = Peer::of_pem(&request.expired_certificate_pem).ok().filter(|old| {
            (&old.subject, &old.key_sha256) == (&subject, &key.key_sha256)
                && newest.is_none_or(|newest| newest.from_s < old.not_before_s)
                && self.authority.has_issued(&request.expired_certificate_pem)
        });
        let stored_s =
            newest.filter(|newest| newest.key_sha256 == key.key_sha256).map(|newest| newest.from_s);
        let from_s = stored_s.or(presented.as_ref().map(|old| old.not_before_s)).ok_or_else(refused)?;
        let is_revoked =
            state.saved.revocations.get(&subject).is_some_and(|revocation| from_s <= revocation.up_to_s);
        let is_needed =
            state.rollout().is_some_and(|rollout| !rollout.is_final() && rollout.node(&node).is_some());
        let is_too_old = now_s(self.clock.as_ref()) > from_s.saturating_add(REPLACEABLE_FOR);
        // A missing Node does not prove that the machine has left the cluster: it may be a spare
        // machine that has not joined yet. So also check that the machine was in the cluster
        // before.
        let has_left = newest.is_none_or(|newest| newest.was_member) && state.has_left()(&node);
        if is_revoked || is_too_old || (has_left && !is_needed) {
            return Err(refused());
        }
        tracing::info!("replacing the expired certificate of the agent on {node}");
        let scope = state.role(&node).map(Scope::Node).or(presented.map(|old| old.scope)).unwrap_or_default();
        self.certify_agent(state, &node, &key, &scope)
    }

    /// Signs a new certificate for an agent that has connected with its old one.
    pub(super) fn renew_certificate(
        &self,
        state: &mut State,
        node: &NodeName,
        csr_der: &[u8],
    ) -> Result<String> {
        let (key, scope) = (CheckedRequest::parse(csr_der)?, state.role(node).map_or_default(Scope::Node));
        // An agent of an older Liftlock version gets a long-lived certificate, but only if it has
        // never had a short-lived one. The coordinator recognises such an agent by its key: older
        // versions reuse their key when they renew a certificate, and newer versions do not.
        let is_old =
            |old: &Peer| old.key_sha256 == key.key_sha256 && old.not_after_s - old.not_before_s > AGENT_LIFE;
        let was_short = state.saved.enrolled.get(node).is_some_and(|enrolled| enrolled.certificate.is_some());
        if !was_short
            && state.sessions.get(node).and_then(|session| session.certificate.as_ref()).is_some_and(is_old)
        {
            return Ok(self.certify(state, &key, &Subject::agent(node), &scope, OLD_LIFE)?.0);
        }
        self.certify_agent(state, node, &key, &scope)
    }

    /// Issues a short-lived certificate to an agent, and stores it as the agent's newest
    /// certificate. Returns the certificate even if the disk is too full to store it. The agent's
    /// old certificate expires within a day, and without a new one the agent could no longer
    /// connect.
    fn certify_agent(
        &self,
        state: &mut State,
        node: &NodeName,
        key: &CheckedRequest,
        scope: &Scope,
    ) -> Result<String> {
        let (certificate_pem, issued) = self.certify(state, key, &Subject::agent(node), scope, AGENT_LIFE)?;
        let unknown =
            || Enrolled { at_ms: self.clock.unix_ms(), role: scope.node_role(), ..Enrolled::default() };
        let before = state.saved.enrolled.get(node).cloned().unwrap_or_else(unknown);
        let enrolled = Some((node.clone(), Enrolled { certificate: Some(issued), ..before }));
        let stored = self.commit(state, Change { enrolled, ..Change::default() });
        ignore_store_error(node, stored.map_err(KeeperError::from))?;
        Ok(certificate_pem)
    }

    /// Signs a certificate. Normally the certificate is valid from now on. But if the subject's
    /// earlier certificates were revoked within the current second, the new one becomes valid a
    /// second later. Without this delay, the revocation would also apply to the new certificate.
    pub(super) fn certify(
        &self,
        state: &State,
        key: &CheckedRequest,
        subject: &Subject,
        scope: &Scope,
        life_s: i64,
    ) -> Result<(String, Issued)> {
        let after_revocation =
            state.saved.revocations.get(subject).map_or(0, |revocation| revocation.up_to_s + 1);
        let now_s = now_s(self.clock.as_ref());
        if after_revocation > now_s.saturating_add(LONGEST_WAIT) {
            let revoked =
                format_timestamp(from_unix_ms(after_revocation.unsigned_abs().saturating_mul(1000)));
            return Err(KeeperError::NotNow(format!(
                "{subject} cannot get a new certificate yet. Cause: the certificates for this name were \
                 revoked, and the revocation also covers new certificates until {revoked}. Hint: Check the \
                 coordinator's clock. If the clock is right, try again after that time"
            )));
        }
        let from_s = now_s.max(after_revocation);
        let certificate_pem = self.authority.sign(key, subject, scope, from_s..from_s + life_s)?;
        let signed_by = self.authority.signer().fingerprint().to_owned();
        let was_member = state.facts.nodes().contains_key(subject.name.as_str());
        Ok((certificate_pem, Issued { key_sha256: key.key_sha256.clone(), from_s, signed_by, was_member }))
    }

    /// Fails if the certificate is revoked, or if a user's certificate has expired. This check is
    /// needed because TLS checks the expiry only when a connection starts.
    ///
    /// An agent's expired certificate is accepted. The reason is that an open connection keeps
    /// using the old certificate, even after the agent has received a new one.
    ///
    /// This function never waits for the disk.
    pub fn check_peer(&self, peer: &Peer) -> Result<()> {
        let revoked = self.revoked.read().unwrap_or_else(PoisonError::into_inner);
        let why = if revoked.get(&peer.subject).is_some_and(|revocation| revocation.covers(peer)) {
            "was revoked"
        } else if peer.subject.kind != Role::Agent && now_s(self.clock.as_ref()) > peer.not_after_s {
            "has expired"
        } else {
            return Ok(());
        };
        let remedy = if peer.subject.kind == Role::Agent {
            "Get a new join token, then enrol again"
        } else {
            "If you still need access, ask an administrator to register your SSH key or to give you a token. \
             Then run `liftlock login`"
        };
        Err(KeeperError::Denied(format!("the certificate of {} {why}. Hint: {remedy}", peer.subject)))
    }

    /// Creates a revocation that covers all certificates issued so far to this node or user. The
    /// revocation covers a node's newest known certificate even if the system clock was set back
    /// after that certificate was issued.
    pub(super) fn revocation(&self, state: &State, subject: Subject) -> Revocation {
        let enrolled = node_of(&subject).and_then(|node| state.saved.enrolled.get(&node));
        let issued_s =
            enrolled.and_then(|enrolled| enrolled.certificate.as_ref()).map_or(0, |issued| issued.from_s);
        let up_to_s = now_s(self.clock.as_ref()).max(enrolled.map_or(0, Enrolled::at_s)).max(issued_s);
        Revocation { subject, up_to_s }
    }

    /// Adds revocations to the keeper's list in memory. The caller must store them first.
    pub(super) fn revoke(&self, revocations: Vec<Revocation>) {
        let mut revoked = self.revoked.write().unwrap_or_else(PoisonError::into_inner);
        revoked.extend(revocations.into_iter().map(|revocation| (revocation.subject.clone(), revocation)));
    }

    /// Revokes the certificates of the machines that the upgrade has removed from the cluster. Adds
    /// the revocations to `change`.
    ///
    /// Does nothing unless rollout `number` has completed the last stop of the upgrade. Before
    /// that, a removed machine may have to join again.
    pub(super) fn revoke_removed_nodes(
        &self,
        state: &State,
        number: u64,
        ended: &Rollout,
        change: &mut Change,
    ) {
        if ended.phase() != Phase::Raised || !ended.path.onward.is_empty() {
            return;
        }
        let first = number.saturating_sub(u64::from(ended.path.stop.saturating_sub(1)));
        let mut removed = BTreeSet::new();
        for membership in
            state.saved.rollouts.range(first..).filter_map(|(_, rollout)| Membership::of(&rollout.plan))
        {
            removed.extend(membership.leaves);
            removed.retain(|node| !membership.joins.contains(node));
        }
        for node in removed {
            let text = format!("revoked all certificates of node {node}, because it has left the cluster");
            let record = self.record(HistoryKind::TokenRevoked, text);
            change.history.push(HistoryRecord { node: Some(node.clone()), ..record });
            change.revocations.push(self.revocation(state, Subject::agent(&node)));
            change.unenrolled.push(node);
        }
    }

    /// Adds an entry to the history that says that the coordinator replaced its CA during startup.
    pub fn record_new_ca(&self) {
        let text = format!("replaced the CA; the new CA has the SHA-256 {}", self.authority.fingerprint());
        let change =
            Change { history: vec![self.record(HistoryKind::CaReplaced, text)], ..Change::default() };
        // The coordinator must start even if its disk is full. `commit` logs the failure.
        let _ = self.commit(&mut self.lock(), change);
    }

    /// Fails if an operator has run `liftlock ca finish` and the coordinator has not restarted yet.
    /// The restart revokes all unused join tokens, so nobody should create a token before the
    /// restart.
    pub(super) fn require_lasting_ca(&self) -> Result<()> {
        let Some(installation) = &self.installation else { return Ok(()) };
        if rotation::is_finished(&installation.state_dir.join("ca")).map_err(IdentityError::from)? {
            let why = "cannot create a join token now. Cause: the coordinator must restart after `liftlock \
                       ca finish`, and this restart revokes all unused tokens. Hint: First run `systemctl \
                       restart liftlock` on the coordinator's machine";
            return Err(KeeperError::NotNow(why.to_owned()));
        }
        Ok(())
    }

    /// The state of the rotation of the CA; `None` if no rotation has started.
    pub(super) fn rotation(&self) -> Option<v1::CaRotation> {
        let next = self.authority.is_rotating().then(|| self.authority.signer().fingerprint())?;
        let (state, now_ms) = (self.lock(), self.clock.unix_ms());
        let has_moved = |enrolled: &Enrolled| {
            enrolled.certificate.as_ref().is_some_and(|issued| issued.signed_by == next)
        };
        let agents = state
            .saved
            .enrolled
            .iter()
            .filter(|(node, enrolled)| !has_moved(enrolled) && !state.dismissed(node));
        let mut behind: BTreeSet<Subject> = agents.map(|(node, _)| Subject::agent(node)).collect();
        let users = state.saved.tokens.values().filter(|token| token.has_logged_in_user(now_ms));
        let (moved, old): (Vec<_>, Vec<_>) =
            users.partition(|token| token.signed_by.as_deref() == Some(next));
        let moved: BTreeSet<&Subject> = moved.into_iter().map(|token| &token.subject).collect();
        behind
            .extend(old.into_iter().map(|token| token.subject.clone()).filter(|user| !moved.contains(user)));
        Some(v1::CaRotation {
            next_ca_sha256: next.to_owned(),
            behind: behind.iter().map(ToString::to_string).collect(),
        })
    }
}
