//! Join tokens, and the certificates for them.

use std::fmt::Write as _;
use std::sync::PoisonError;

use liftlock_proto::join_token::JoinToken;
use liftlock_proto::name::NodeName;

use super::{Keeper, KeeperError, Result, State};
use crate::core::cluster::BACK_WITHIN_S;
use crate::core::history::{HistoryKind, HistoryRecord};
use crate::core::rollout::{Event, Lease};
use crate::identity::authority::{CheckedRequest, IdentityError, now_s};
use crate::identity::revocation::Revocation;
use crate::identity::subject::{Peer, Role, Subject};
use crate::identity::token::{MAX_AT_ONCE, MAX_TTL_SECONDS, TokenRecord, TokenRefused};
use crate::store::records::{Change, Enrolled};

/// The certificates that a client gets in exchange for its join token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certified {
    /// The subject's certificate, PEM.
    pub certificate_pem: String,
    /// The coordinator's CA, PEM.
    pub ca_pem: String,
}

impl Keeper {
    /// Creates a join token for an agent or an operator. Also returns when the token expires, in
    /// milliseconds since the Unix epoch.
    pub fn create_token(
        &self,
        subject: Subject,
        ttl_seconds: u32,
        operator: &str,
    ) -> Result<(JoinToken, u64)> {
        let expires_at_ms = self.expiry_ms(ttl_seconds)?;
        let (mut state, mut change) = (self.lock(), Change::default());
        let token = self.add_token(&state, &mut change, subject, expires_at_ms, operator)?;
        self.commit(&mut state, change)?;
        Ok((token, expires_at_ms))
    }

    /// Creates a join token for the agent of each of these nodes, as [`Keeper::create_token`] does.
    /// After an error, none of these tokens exists.
    pub fn create_tokens(
        &self,
        nodes: &[NodeName],
        ttl_seconds: u32,
        operator: &str,
    ) -> Result<(Vec<JoinToken>, u64)> {
        if nodes.len() > MAX_AT_ONCE {
            return Err(KeeperError::Invalid(format!(
                "at most {MAX_AT_ONCE} join tokens can be created at once, not {}",
                nodes.len()
            )));
        }
        let expires_at_ms = self.expiry_ms(ttl_seconds)?;
        let (mut state, mut change) = (self.lock(), Change::default());
        let mut tokens = Vec::with_capacity(nodes.len());
        for node in nodes {
            let subject = Subject::agent(node);
            tokens.push(self.add_token(&state, &mut change, subject, expires_at_ms, operator)?);
        }
        self.commit(&mut state, change)?;
        Ok((tokens, expires_at_ms))
    }

    /// The time at which a token expires if it is created now, in milliseconds since the Unix
    /// epoch.
    fn expiry_ms(&self, ttl_seconds: u32) -> Result<u64> {
        if ttl_seconds == 0 || ttl_seconds > MAX_TTL_SECONDS {
            let why = "a join token can be valid for 1 s to 7 days: set another --ttl";
            return Err(KeeperError::Invalid(why.to_owned()));
        }
        Ok(self.clock.unix_ms().saturating_add(u64::from(ttl_seconds) * 1000))
    }

    /// Creates a join token and adds it to `change`, which the caller must store.
    fn add_token(
        &self,
        state: &State,
        change: &mut Change,
        subject: Subject,
        expires_at_ms: u64,
        operator: &str,
    ) -> Result<JoinToken> {
        let text = format!("created a join token for {subject}");
        let (mut token, mut kept) = self.make_token(subject, expires_at_ms)?;
        // An id has only 8 digits, so among thousands of tokens two can have the same one.
        while state.saved.tokens.contains_key(&token.id) || change.tokens.contains_key(&token.id) {
            (token, kept) = self.make_token(kept.subject, expires_at_ms)?;
        }
        let record = about(&kept, self.record(HistoryKind::TokenCreated, text));
        change.history.push(HistoryRecord { operator: Some(operator.to_owned()), ..record });
        change.tokens.insert(token.id.clone(), kept);
        Ok(token)
    }

    fn make_token(&self, subject: Subject, expires_at_ms: u64) -> Result<(JoinToken, TokenRecord)> {
        let mut random = [0; 36];
        getrandom::fill(&mut random).map_err(IdentityError::Random)?;
        let ca_sha256 = self.authority.fingerprint().to_owned();
        Ok(TokenRecord::new(random, ca_sha256, subject, expires_at_ms))
    }

    /// Every join token by id.
    pub fn tokens(&self) -> Vec<(String, TokenRecord)> {
        self.lock().saved.tokens.clone().into_iter().collect()
    }

    /// Revokes a join token. If the token was used, also revokes all present certificates of the
    /// token's subject. If this subject is a node, also ends the node's session and lease. Returns
    /// what happened to the lease, if there was one.
    ///
    /// If the node may hold a lease, the function fails unless `fenced` is true. With `fenced`, the
    /// operator confirms that the machine is switched off or isolated from the cluster.
    pub fn revoke_token(&self, id: &str, fenced: bool, operator: &str) -> Result<Option<String>> {
        let mut state = self.lock();
        let token = state.saved.tokens.get(id).cloned().ok_or_else(|| {
            KeeperError::NotFound(format!("there is no join token {id}: see `liftlock token list`"))
        })?;
        let subject = token.subject.clone();
        let used = token.used_for.is_some();
        let node = node_of(&subject).filter(|_| used);
        if let Some(node) = node.as_ref().filter(|_| !fenced) {
            state.refuse_to_dismiss(node, id, self.clock.unix_ms())?;
        }
        let mut text = format!("revoked the join token of {subject}");
        if used {
            let _ = write!(text, " and all certificates of {subject}");
        }
        if node.is_some() && fenced {
            text.push_str("; the operator confirmed that the machine is off or isolated");
        }
        let record = about(&token, self.record(HistoryKind::TokenRevoked, text));
        let change = Change {
            history: vec![HistoryRecord { operator: Some(operator.to_owned()), ..record }],
            tokens: [(id.to_owned(), TokenRecord { revoked: true, ..token })].into(),
            revocation: used.then(|| Revocation {
                subject: subject.clone(),
                up_to_s: self.revoked_up_to_s(&state, &subject),
            }),
            ..Change::default()
        };
        self.commit(&mut state, change)?;
        let Some(node) = node else { return Ok(None) };
        state.cut_off(&node, "its certificate was revoked");
        let ended = self.dismiss_holder(&mut state, &node)?;
        self.advance(&mut state);
        Ok(ended)
    }

    /// Revokes these tokens. Skips tokens that were already used.
    pub fn revoke_unused_tokens(&self, ids: &[String], operator: &str) -> Result<()> {
        let (mut state, mut change) = (self.lock(), Change::default());
        for id in ids {
            let token = state.saved.tokens.get(id).filter(|token| token.used_for.is_none());
            let Some(token) = token.cloned() else { continue };
            let text = format!("revoked the join token of {}", token.subject);
            let record = about(&token, self.record(HistoryKind::TokenRevoked, text));
            change.history.push(HistoryRecord { operator: Some(operator.to_owned()), ..record });
            change.tokens.insert(id.clone(), TokenRecord { revoked: true, ..token });
        }
        Ok(self.commit(&mut state, change)?)
    }

    /// Ends the lease of a node whose certificate was revoked. The node's agent cannot renew the
    /// lease, so it starts no more work. It cannot report the end of the lease either. The lease
    /// counts as failed, and an operator decides what happens to the changes on the node.
    fn dismiss_holder(&self, state: &mut State, node: &NodeName) -> Result<Option<String>> {
        let Some(Lease { token, .. }) = state.lease_of(node) else { return Ok(None) };
        let (_, rollout) = state.present()?;
        let text = format!("{node} failed: {}", rollout.dismissal(node, token));
        let record = state.about(node, token, self.record(HistoryKind::LeaseFailed, text.clone()));
        let event = Event::HolderDismissed { node: node.clone(), token, at_ms: self.clock.unix_ms() };
        self.happen(state, &event, vec![record])?;
        Ok(Some(text))
    }

    /// Returns the time up to which a new revocation covers this subject's certificates, in seconds
    /// since the Unix epoch. This is the present time or the time of the node's enrolment,
    /// whichever is later. The enrolment can be later if the system clock was set back.
    fn revoked_up_to_s(&self, state: &State, subject: &Subject) -> i64 {
        let enrolled = node_of(subject).and_then(|node| state.saved.enrolled.get(&node));
        let enrolled_s = enrolled.map_or(0, Enrolled::at_s);
        now_s(self.clock.as_ref()).max(enrolled_s)
    }

    /// Exchanges a token for a certificate. `given` names the node or operator that enrols. The use
    /// of the token is stored before the certificate is returned.
    pub fn enroll(&self, id: &str, secret: &str, given: &str, csr_der: &[u8]) -> Result<Certified> {
        let mut state = self.lock();
        let token = state.saved.tokens.get(id).cloned().ok_or(TokenRefused::Unknown)?;
        let now_ms = self.clock.unix_ms();
        token.check(id, secret, given, now_ms)?;
        // Parse the request only now: before the check of the secret, the client is
        // unauthenticated.
        let request = CheckedRequest::parse(csr_der)?;
        token.check_key(id, &request.key_sha256)?;
        let subject = token.subject.clone();
        if token.used_for.is_none() {
            let node = node_of(&subject);
            let kind = if node.is_some() { HistoryKind::NodeEnrolled } else { HistoryKind::TokenUsed };
            let change = Change {
                history: vec![about(&token, self.record(kind, format!("{subject} has enrolled")))],
                tokens: [(
                    id.to_owned(),
                    TokenRecord { used_for: Some(request.key_sha256.clone()), ..token },
                )]
                .into(),
                enrolled: node.map(|node| (node, Enrolled { at_ms: now_ms, next_agent: None })),
                ..Change::default()
            };
            self.commit(&mut state, change)?;
        }
        let certificate_pem = self.certify(&state, &request, &subject)?;
        Ok(Certified { certificate_pem, ca_pem: self.authority.certificate_pem().to_owned() })
    }

    /// Signs a new certificate for an agent that has connected with its old one.
    pub(super) fn renew_certificate(&self, state: &State, node: &NodeName, csr_der: &[u8]) -> Result<String> {
        let request = CheckedRequest::parse(csr_der)?;
        self.certify(state, &request, &Subject::agent(node))
    }

    /// Refuses revoked certificates. Never waits for the disk.
    pub fn check_peer(&self, peer: &Peer) -> Result<()> {
        match self.revoked.read().unwrap_or_else(PoisonError::into_inner).get(&peer.subject) {
            Some(revocation) if revocation.covers(peer) => Err(KeeperError::Denied(format!(
                "this certificate of {} was revoked: enrol again with a new join token",
                peer.subject
            ))),
            _ => Ok(()),
        }
    }

    /// Adds a revocation to the keeper's list in memory. The caller must store the revocation
    /// first.
    pub(super) fn revoke(&self, revocation: Revocation) {
        let mut revoked = self.revoked.write().unwrap_or_else(PoisonError::into_inner);
        revoked.insert(revocation.subject.clone(), revocation);
    }

    /// Signs a certificate that is valid from the current second on. If the subject's earlier
    /// certificates were revoked in this same second, the revocation would cover the new
    /// certificate too. In that case the new certificate is valid from the next second on.
    fn certify(&self, state: &State, request: &CheckedRequest, subject: &Subject) -> Result<String> {
        let after_revocation =
            state.saved.revocations.get(subject).map_or(0, |revocation| revocation.up_to_s + 1);
        let from_s = now_s(self.clock.as_ref()).max(after_revocation);
        Ok(self.authority.sign(request, subject, from_s)?)
    }
}

impl State {
    /// Refuses to revoke the certificate of a node that may hold a lease. After a revocation,
    /// commands could still be running on this node while the next node is upgraded.
    fn refuse_to_dismiss(&self, node: &NodeName, id: &str, now_ms: u64) -> Result<()> {
        let goes_on = self.rollout().is_some_and(|rollout| !rollout.is_final());
        let holds = if let Some(lease) = self.lease_of(node) {
            format!("holds lease {}", lease.token)
        } else if let Some(token) = self.unknown_leases.get(node) {
            format!("holds lease {token}, which this coordinator never granted")
        } else if goes_on && self.waits_to_hear(node) {
            "may hold a lease".to_owned()
        } else {
            return Ok(());
        };
        if self.waits_to_hear(node) && self.awaits_agents(now_ms) {
            return Err(KeeperError::NotNow(format!(
                "{node} {holds}. The coordinator has just started, and {node}'s agent is expected back within \
                 {BACK_WITHIN_S} s of the start: try again after this time"
            )));
        }
        let heard = match self.last_seen_ms.get(node) {
            _ if self.sessions.contains_key(node) => "its agent is connected".to_owned(),
            Some(seen_ms) => {
                format!("its agent sent its last message {} s ago", now_ms.saturating_sub(*seen_ms) / 1000)
            }
            None => "its agent has not connected since this coordinator started".to_owned(),
        };
        Err(KeeperError::NotNow(format!(
            "{node} {holds}, and {heard}. Revoking the certificate ends the lease, but commands that run on {node}, such as \
             kubeadm, would continue while the next node is upgraded. Switch the machine off or isolate it from the \
             cluster, and confirm this with `liftlock token revoke {id} --fenced`. Then the node counts as failed, and \
             the rollout is halted until you decide how it continues. If the machine is healthy, run `liftlock pause` \
             and wait until the lease has ended"
        )))
    }
}

fn about(token: &TokenRecord, record: HistoryRecord) -> HistoryRecord {
    HistoryRecord { node: node_of(&token.subject), ..record }
}

fn node_of(subject: &Subject) -> Option<NodeName> {
    if subject.kind == Role::Agent { subject.name.parse().ok() } else { None }
}
