//! Lets users log in with an SSH key. A registered key is stored like a join token that works
//! again and again, so it is listed and revoked like one.

use liftlock_core::history::HistoryKind;
use liftlock_identity::authority::{CheckedRequest, USER_LIFE};
use liftlock_identity::scope::Scope;
use liftlock_identity::subject::{Peer, Role, Subject};
use liftlock_identity::token::TokenRecord;
use liftlock_proto::v1;
use liftlock_store::records::Change;
use liftlock_trust::ssh;

use super::{Keeper, KeeperError, Result, State};

impl Keeper {
    /// Lets `user` log in with the SSH key that has the fingerprint `key`. Changes nothing if this
    /// is so already. Fails if the key is registered for another user or with other rights.
    pub fn register_key(
        &self,
        user: Subject,
        scope: &Scope,
        key: &str,
        by: &Peer,
    ) -> Result<v1::RegisterKeyResponse> {
        let is_base64 = |c: char| c.is_ascii_alphanumeric() || "+/".contains(c);
        let is_fingerprint =
            key.strip_prefix("SHA256:").is_some_and(|hash| hash.len() == 43 && hash.chars().all(is_base64));
        if user.kind == Role::Agent || !is_fingerprint {
            return Err(KeeperError::Invalid(
                "only an operator or a viewer can have an SSH key, and its fingerprint must start with SHA256:".to_owned(),
            ));
        }
        let (mut state, mut change) = (self.lock(), Change::default());
        // A key works without any answer. So a revocation must not come between the check and the commit.
        self.check_peer(by)?;
        let id = match state.registered(key) {
            Some((id, known)) if known.subject == user && known.scope == *scope => id.clone(),
            Some((id, known)) => {
                return Err(KeeperError::NotNow(format!(
                    "the SSH key {key} is registered for {} already, under another name or with other rights. \
                     Hint: Use another key. Hint: Or first run `liftlock token revoke {id}`",
                    known.subject
                )));
            }
            None => {
                let text = format!("registered the SSH key {key} for {user}");
                let id = self.add_token(&state, &mut change, user, scope, u64::MAX, &by.subject.name)?.id;
                for record in change.tokens.values_mut() {
                    // The key outlives the CA, and it counts as used. So revoking any token of its user ends it.
                    (record.ssh_key, record.ca_sha256, record.used_for) =
                        (Some(key.to_owned()), None, Some(String::new()));
                }
                change.history.iter_mut().for_each(|record| record.text.clone_from(&text));
                self.commit(&mut state, change)?;
                id
            }
        };
        let (coordinator, ca_sha256) = (self.url().to_owned(), self.authority.fingerprint().to_owned());
        Ok(v1::RegisterKeyResponse { id, coordinator, ca_sha256 })
    }

    /// Issues a certificate to the user whose registered key has signed the request.
    pub(super) fn log_in(&self, state: &mut State, request: &v1::EnrollRequest) -> Result<String> {
        let signer = ssh::signer(&request.ssh_signature, ssh::LOGIN, &ssh::login_statement(&request.csr_der));
        let (id, record) = signer.and_then(|key| state.registered(&key)).ok_or_else(|| {
            KeeperError::Denied(
                "this SSH key is not registered, or was revoked. Hint: Ask an operator to run `liftlock token \
                 create --operator NAME --public-key KEY.pub`"
                    .to_owned(),
            )
        })?;
        let (id, record, key) = (id.clone(), record.clone(), CheckedRequest::parse(&request.csr_der)?);
        let (certificate_pem, issued) =
            self.certify(state, &key, &record.subject, &record.scope, USER_LIFE)?;
        // A pipeline may log in for every command, so only the first login under each CA is stored.
        if record.signed_by.as_ref() != Some(&issued.signed_by) {
            let history =
                vec![self.record(
                    HistoryKind::TokenUsed,
                    format!("{} has logged in with an SSH key", record.subject),
                )];
            let record =
                TokenRecord { used_for: Some(key.key_sha256), signed_by: Some(issued.signed_by), ..record };
            self.commit(state, Change { history, tokens: [(id, record)].into(), ..Change::default() })?;
        }
        Ok(certificate_pem)
    }
}

impl State {
    fn registered(&self, key: &str) -> Option<(&String, &TokenRecord)> {
        self.saved.tokens.iter().find(|(_, token)| !token.revoked && token.ssh_key.as_deref() == Some(key))
    }
}
