//! Creates and revokes join tokens.

use std::fmt::Write as _;

use liftlock_core::cluster::MAX_RECONNECT_S;
use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::lists::listed_if_any;
use liftlock_core::rollout::{Event, Lease};
use liftlock_identity::authority::IdentityError;
use liftlock_identity::scope::Scope;
use liftlock_identity::subject::{Role, Subject};
use liftlock_identity::token::{MAX_AT_ONCE, MAX_TTL_SECONDS, TokenRecord};
use liftlock_proto::name::NodeName;
use liftlock_store::records::Change;
use liftlock_trust::join_token::JoinToken;

use super::{Keeper, KeeperError, Result, State};

impl Keeper {
    /// Creates a join token for an agent or an operator. Returns the token and its expiry time, in
    /// milliseconds since the Unix epoch.
    pub fn create_token(
        &self,
        subject: Subject,
        scope: &Scope,
        ttl_seconds: u32,
        operator: &str,
    ) -> Result<(JoinToken, u64)> {
        self.require_lasting_ca()?;
        let expires_at_ms = self.expiry_ms(ttl_seconds)?;
        let (mut state, mut change) = (self.lock(), Change::default());
        let token = self.add_token(&state, &mut change, subject, scope, expires_at_ms, operator)?;
        self.commit(&mut state, change)?;
        Ok((token, expires_at_ms))
    }

    /// Creates a join token for the agent of each of these nodes, as [`Keeper::create_token`] does.
    /// If the call fails, it creates no token at all.
    pub fn create_tokens(
        &self,
        nodes: &[NodeName],
        scope: &Scope,
        ttl_seconds: u32,
        operator: &str,
    ) -> Result<(Vec<JoinToken>, u64)> {
        if nodes.len() > MAX_AT_ONCE {
            return Err(KeeperError::Invalid(format!(
                "cannot create {} join tokens at once: the limit is {MAX_AT_ONCE}",
                nodes.len()
            )));
        }
        self.require_lasting_ca()?;
        let expires_at_ms = self.expiry_ms(ttl_seconds)?;
        let (mut state, mut change) = (self.lock(), Change::default());
        let mut tokens = Vec::with_capacity(nodes.len());
        for node in nodes {
            let subject = Subject::agent(node);
            tokens.push(self.add_token(&state, &mut change, subject, scope, expires_at_ms, operator)?);
        }
        self.commit(&mut state, change)?;
        Ok((tokens, expires_at_ms))
    }

    /// The time at which a token expires if it is created now, in milliseconds since the Unix
    /// epoch.
    fn expiry_ms(&self, ttl_seconds: u32) -> Result<u64> {
        if ttl_seconds == 0 || ttl_seconds > MAX_TTL_SECONDS {
            let why = "the lifetime of a join token must be between 1 s and 7 days. Hint: Set another --ttl";
            return Err(KeeperError::Invalid(why.to_owned()));
        }
        Ok(self.clock.unix_ms().saturating_add(u64::from(ttl_seconds) * 1000))
    }

    /// Creates a join token and adds it to `change`, which the caller must store.
    pub(super) fn add_token(
        &self,
        state: &State,
        change: &mut Change,
        subject: Subject,
        scope: &Scope,
        expires_at_ms: u64,
        operator: &str,
    ) -> Result<JoinToken> {
        let text = match (subject.kind, scope) {
            (_, Scope::Unset) => format!("created a join token for {subject}"),
            (Role::Agent, Scope::Node(_)) | (Role::Operator, Scope::Rights(_)) => {
                format!("created a join token for {subject} ({scope})")
            }
            _ => {
                return Err(KeeperError::Invalid(format!(
                    "the token for {subject} cannot have the scope \"{scope}\". Note: A node's scope is a \
                     role, such as `worker`. An operator's scope is a list of rights, such as `rollouts`"
                )));
            }
        };
        let (mut token, mut kept) = self.make_token(subject, expires_at_ms)?;
        // A token's id has only 8 digits. Among thousands of tokens, two may get the same id.
        while state.saved.tokens.contains_key(&token.id) || change.tokens.contains_key(&token.id) {
            (token, kept) = self.make_token(kept.subject, expires_at_ms)?;
        }
        let record = about(&kept, self.record(HistoryKind::TokenCreated, text));
        change.history.push(HistoryRecord { operator: Some(operator.to_owned()), ..record });
        let created_by = Some(operator.to_owned());
        change.tokens.insert(token.id.clone(), TokenRecord { scope: scope.clone(), created_by, ..kept });
        Ok(token)
    }

    fn make_token(&self, subject: Subject, expires_at_ms: u64) -> Result<(JoinToken, TokenRecord)> {
        let mut random = [0; 36];
        getrandom::fill(&mut random).map_err(IdentityError::Random)?;
        let ca_sha256 = self.authority.fingerprint().to_owned();
        Ok(TokenRecord::new(random, ca_sha256, subject, expires_at_ms))
    }

    /// Returns every join token with its id.
    pub fn tokens(&self) -> Vec<(String, TokenRecord)> {
        self.lock().saved.tokens.clone().into_iter().collect()
    }

    /// Revokes a join token. If the token was used, also revokes all current certificates of its
    /// subject (a node or a user).
    ///
    /// If a node has used the token, the function also ends the node's session and lease. If the
    /// node might hold a lease, the function fails unless `fenced` is true. By setting `fenced`,
    /// the caller confirms that the machine is switched off or isolated from the cluster.
    ///
    /// If a user has used the token, the function also revokes all unused tokens that this user has
    /// created. These tokens stay valid if the caller (`operator`) is that same user.
    ///
    /// Returns a message about the lease or the unused tokens, if there are any.
    pub fn revoke_token(&self, id: &str, fenced: bool, operator: &str) -> Result<Option<String>> {
        let mut state = self.lock();
        let token = state.saved.tokens.get(id).cloned().ok_or_else(|| {
            KeeperError::NotFound(format!("there is no join token {id}. Hint: See `liftlock token list`"))
        })?;
        let subject = token.subject.clone();
        let used = token.used_for.is_some();
        let node = node_of(&subject).filter(|_| used);
        if let Some(node) = node.as_ref().filter(|_| !fenced) {
            state.refuse_revoking_lease_holder(node, id, self.clock.unix_ms())?;
        }
        let mut text = format!("revoked the join token of {subject}");
        if used {
            let _ = write!(text, " and all certificates of {subject}");
        }
        if node.is_some() && fenced {
            text.push_str(". The operator confirmed that the machine is off or isolated");
        }
        let record = about(&token, self.record(HistoryKind::TokenRevoked, text));
        // If this token was used, also revoke all other used tokens of the same node or user.
        // Otherwise they would stay valid until they expire, and the client could reuse one to get
        // a new certificate for its key.
        let ends = |(other_id, other): &(&String, &TokenRecord)| {
            *other_id == id || (used && other.subject == subject && other.used_for.is_some())
        };
        let ended = state.saved.tokens.iter().filter(ends);
        let mut change = Change {
            history: vec![HistoryRecord { operator: Some(operator.to_owned()), ..record }],
            tokens: ended
                .map(|(id, token)| (id.clone(), TokenRecord { revoked: true, ..token.clone() }))
                .collect(),
            revocations: used.then(|| self.revocation(&state, subject.clone())).into_iter().collect(),
            ..Change::default()
        };
        let is_user = used && node.is_none();
        let spare =
            is_user.then(|| self.revoke_spare_tokens(&state, &mut change, &subject, operator)).flatten();
        self.commit(&mut state, change)?;
        let Some(node) = node else { return Ok(spare) };
        state.disconnect(&node, "this agent's certificate was revoked");
        let ended = self.end_revoked_lease(&mut state, &node)?;
        self.advance(&mut state);
        Ok(ended)
    }

    /// Revokes these tokens. Skips tokens that were already used.
    pub fn revoke_unused_tokens(&self, ids: &[String], operator: &str) -> Result<()> {
        let (mut state, mut change) = (self.lock(), Change::default());
        for id in ids {
            let token = state.saved.tokens.get(id).filter(|token| token.used_for.is_none());
            if let Some(token) = token {
                self.revoke_unused(&mut change, id, token, operator);
            }
        }
        Ok(self.commit(&mut state, change)?)
    }

    /// Revokes the unused tokens that were created before the CA was replaced. Such a token tells
    /// its client to trust only the old CA, so the client can no longer connect.
    pub fn revoke_tokens_of_old_ca(&self) {
        let (mut state, mut change, now_ms) = (self.lock(), Change::default(), self.clock.unix_ms());
        for (id, token) in &state.saved.tokens {
            let has_old_ca = token.ca_sha256.as_ref().is_some_and(|ca| ca != self.authority.fingerprint());
            if has_old_ca && token.is_spare(now_ms) {
                let text =
                    format!("revoked the join token of {}, because the CA was replaced", token.subject);
                add_revocation(&mut change, id, token, self.record(HistoryKind::TokenRevoked, text));
            }
        }
        if !change.tokens.is_empty() {
            // Ignore a failed commit, because the coordinator must start even if its disk is full.
            // `commit` logs the failure. The tokens are then revoked when the coordinator next
            // starts.
            let _ = self.commit(&mut state, change);
        }
    }

    /// Revokes the unused tokens that the revoked `user` created, so that the user cannot log in
    /// again with one. Revokes nothing if `user` is the `operator` who ordered the revocation.
    ///
    /// Returns a message that lists the revoked tokens, and any tokens that may still give `user`
    /// access.
    fn revoke_spare_tokens(
        &self,
        state: &State,
        change: &mut Change,
        user: &Subject,
        operator: &str,
    ) -> Option<String> {
        let now_ms = self.clock.unix_ms();
        let (mut revoked, mut valid) = (Vec::new(), Vec::new());
        for (id, token) in &state.saved.tokens {
            let (is_by_user, is_for_user) = (token.was_created_by(user), token.subject == *user);
            let is_spare = token.is_spare(now_ms) && (is_by_user || is_for_user);
            let is_other_login = token.has_logged_in_user(now_ms) && is_by_user && !is_for_user;
            if is_spare && is_by_user && user.name != operator {
                self.revoke_unused(change, id, token, operator);
                revoked.push(id);
            } else if is_spare || is_other_login {
                valid.push(id);
            }
        }
        let revoked = listed_if_any(revoked)
            .map(|ids| format!("Liftlock also revoked the unused tokens that {user} created: {ids}."));
        let valid = listed_if_any(valid).map(|ids| {
            format!(
                "These tokens still give access: {ids}. They were created by {user} or for {user}. Check \
                 them with `liftlock token list`, and revoke those that you do not trust."
            )
        });
        revoked.into_iter().chain(valid).reduce(|first, second| format!("{first} {second}"))
    }

    /// Revokes an unused token by adding the revocation to `change`. The caller must store
    /// `change`.
    fn revoke_unused(&self, change: &mut Change, id: &str, token: &TokenRecord, operator: &str) {
        let text = format!("revoked the join token of {}", token.subject);
        let record = self.record(HistoryKind::TokenRevoked, text);
        add_revocation(change, id, token, HistoryRecord { operator: Some(operator.to_owned()), ..record });
    }

    /// Ends the lease of a node whose certificate was revoked. The agent can no longer renew the
    /// lease, so it starts no more work. The agent also cannot report the end of the lease. The
    /// lease counts as failed, and an operator decides what to do about the node's changes.
    fn end_revoked_lease(&self, state: &mut State, node: &NodeName) -> Result<Option<String>> {
        let Some(Lease { token, .. }) = state.lease_of(node) else { return Ok(None) };
        let (_, rollout) = state.require_rollout()?;
        let text = format!("{node} failed: {}", rollout.dismissal(node, token));
        let record = state.about(node, token, self.record(HistoryKind::LeaseFailed, text.clone()));
        let event = Event::HolderDismissed { node: node.clone(), token, at_ms: self.clock.unix_ms() };
        self.apply_event(state, &event, vec![record])?;
        Ok(Some(text))
    }
}

impl State {
    /// Refuses to revoke the certificate of a node that may hold a lease. A revocation could let
    /// the next node's upgrade start while commands still run on this node.
    fn refuse_revoking_lease_holder(&self, node: &NodeName, id: &str, now_ms: u64) -> Result<()> {
        let goes_on = self.rollout().is_some_and(|rollout| !rollout.is_final());
        let is_unheard = self.not_yet_connected().any(|unheard| unheard == node);
        let holds = if let Some(lease) = self.lease_of(node) {
            format!("is changing that node (lease {})", lease.token)
        } else if let Some(token) = self.sessions.unknown_lease(node) {
            format!("is changing that node (lease {token})")
        } else if goes_on && is_unheard {
            "may be changing that node".to_owned()
        } else {
            return Ok(());
        };
        if is_unheard && self.sessions.awaits_agents(now_ms) {
            return Err(KeeperError::NotNow(format!(
                "cannot revoke the join token yet, because the agent on {node} {holds}. Note: Revoking the \
                 token would lock the agent out. Note: The coordinator has just started and is waiting for \
                 the agent to reconnect. Hint: Try again in {MAX_RECONNECT_S} s"
            )));
        }
        let heard = match self.heartbeats.last_seen_ms(node) {
            _ if self.sessions.has(node) => "The agent is connected".to_owned(),
            Some(seen_ms) => {
                format!("The agent sent its last message {} s ago", now_ms.saturating_sub(seen_ms) / 1000)
            }
            None => "The agent has not connected since this coordinator started".to_owned(),
        };
        Err(KeeperError::NotNow(format!(
            "cannot revoke the token while the agent on {node} {holds}. Note: {heard}. Note: A revoked \
             agent cannot report when its work ends. The next node's upgrade could then start while \
             kubeadm still runs on {node}. Hint: If the machine is healthy, run `liftlock pause` and wait \
             until the work on {node} has ended. Hint: Otherwise switch the machine off or isolate it from \
             the cluster, and confirm this with `liftlock token revoke {id} --fenced`. The node then \
             counts as failed, and the rollout halts until you decide how to continue"
        )))
    }
}

/// Adds the revoked token and its history record to `change`.
fn add_revocation(change: &mut Change, id: &str, token: &TokenRecord, record: HistoryRecord) {
    change.history.push(about(token, record));
    change.tokens.insert(id.to_owned(), TokenRecord { revoked: true, ..token.clone() });
}

pub(super) fn about(token: &TokenRecord, record: HistoryRecord) -> HistoryRecord {
    HistoryRecord { node: node_of(&token.subject), ..record }
}

pub(super) fn node_of(subject: &Subject) -> Option<NodeName> {
    if subject.kind == Role::Agent { subject.name.parse().ok() } else { None }
}
