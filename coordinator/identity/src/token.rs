//! Join tokens. A client exchanges a join token for a certificate. Liftlock shows a token when it
//! creates the token, and never again. Each token is valid for only one client key.

use std::hint::black_box;

use liftlock_proto::convert::is_default;
use liftlock_trust::join_token::JoinToken;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::authority::{OLD_LIFE, USER_LIFE};
use super::scope::Scope;
use super::subject::{Role, Subject};

/// The longest life of a token, in seconds: 7 days.
pub const MAX_TTL_SECONDS: u32 = 7 * 24 * 3600;

/// The maximum number of tokens that one request can create. This is one token for each node of the
/// largest cluster that Kubernetes supports.
pub const MAX_AT_ONCE: usize = 5000;

/// A join token in the store, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TokenRecord {
    /// The node or user that may use the token.
    pub subject: Subject,
    /// The scope of the certificate that a client gets in exchange for the token.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scope: Scope,
    /// SHA-256 of the secret, lower-case hexadecimal.
    pub secret_sha256: String,
    /// The SHA-256 fingerprint of the CA that is named in the token. The client trusts this CA.
    /// `None` if an older version of Liftlock created the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_sha256: Option<String>,
    /// The time at which the token expires, in milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
    /// SHA-256 of the public key that was certified with the token, in lower-case hexadecimal.
    /// `None` if the token is unused.
    pub used_for: Option<String>,
    /// The SHA-256 fingerprint of the CA that signed the certificate issued for this token. `None`
    /// if the token is unused, or if an older version of Liftlock issued the certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signed_by: Option<String>,
    /// The name of the operator who created the token. `None` if an older version of Liftlock
    /// created it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The fingerprint of an SSH key with which the user logs in, as often as needed. Nobody gets
    /// the secret of such a record, and it never expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ssh_key: Option<String>,
    /// True if an operator has revoked the token.
    pub revoked: bool,
}

/// The reason why a token is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenRefused {
    /// The token is unknown or was revoked, or its secret is wrong. All these cases have the same
    /// error, so that an unauthenticated client cannot find out which tokens exist.
    #[error(
        "the join token is unknown, was revoked, or has a wrong secret. Hint: Create a new token with \
         `liftlock token create`"
    )]
    Unknown,
    /// The token has expired.
    #[error("join token {id} has expired. Hint: Create a new one with `liftlock token create`")]
    Expired {
        /// The token's id.
        id: String,
    },
    /// The token was already used to get a certificate for another key.
    #[error(
        "join token {id} was already used. Hint: Create a new one with `liftlock token create`. Hint: If \
         someone other than {subject} used the old token, also run `liftlock token revoke {id}`"
    )]
    Used {
        /// The token's id.
        id: String,
        /// The node or operator for which the token was created.
        subject: Subject,
    },
    /// The token is for an agent, but an operator tried to log in with it.
    #[error(
        "join token {id} is for the agent of {wanted}, so you cannot log in with it. Hint: To log in, \
         create a token with `liftlock token create --operator NAME`. Hint: Token {id} is still valid. To \
         enrol the agent, write that token to /etc/liftlock/join-token on {wanted}"
    )]
    Agents {
        /// The token's id.
        id: String,
        /// The agent for which the token was created.
        wanted: Subject,
    },
    /// The token was made for a different agent or user.
    #[error(
        "join token {id} was made for {wanted}, not for {given}. Hint: Create another one with `liftlock \
         token create`"
    )]
    Subject {
        /// The token's id.
        id: String,
        /// The node or operator for which the token was created.
        wanted: Subject,
        /// The name of the node or operator that tried to use the token.
        given: String,
    },
}

impl TokenRecord {
    /// Creates a token and its record for the store. `random` must be 36 bytes from a secure
    /// source.
    pub fn new(
        random: [u8; 36],
        ca_sha256: String,
        subject: Subject,
        expires_at_ms: u64,
    ) -> (JoinToken, Self) {
        let digits = hex::encode(random);
        let (id, secret) = digits.split_at(8);
        let token = JoinToken { id: id.to_owned(), secret: secret.to_owned(), ca_sha256: ca_sha256.clone() };
        let secret_sha256 = hex::encode(Sha256::digest(secret));
        let (scope, used_for, signed_by, created_by) = (Scope::Unset, None, None, None);
        (
            token,
            Self {
                subject,
                scope,
                secret_sha256,
                ca_sha256: Some(ca_sha256),
                expires_at_ms,
                used_for,
                signed_by,
                created_by,
                ssh_key: None,
                revoked: false,
            },
        )
    }

    /// Checks whether a client with this secret may get a certificate now. `given` is the node name
    /// or operator name that the client has sent. An operator may leave this name empty.
    pub fn check(&self, id: &str, secret: &str, given: &str, now_ms: u64) -> Result<(), TokenRefused> {
        if !same(&hex::encode(Sha256::digest(secret)), &self.secret_sha256) || self.revoked {
            return Err(TokenRefused::Unknown);
        }
        if now_ms >= self.expires_at_ms {
            let id = id.to_owned();
            return Err(match self.used_for {
                Some(_) => TokenRefused::Used { id, subject: self.subject.clone() },
                None => TokenRefused::Expired { id },
            });
        }
        if given.is_empty() && self.subject.kind == Role::Agent {
            return Err(TokenRefused::Agents { id: id.to_owned(), wanted: self.subject.clone() });
        }
        if !given.is_empty() && given != self.subject.name {
            let (wanted, given) = (self.subject.clone(), given.to_owned());
            return Err(TokenRefused::Subject { id: id.to_owned(), wanted, given });
        }
        Ok(())
    }

    /// Checks whether the token may be used to get a certificate for this key. A client may reuse
    /// its token for the same key until the token expires. Reuse is allowed because the first
    /// response, with the certificate, may have been lost.
    pub fn check_key(&self, id: &str, key_sha256: &str) -> Result<(), TokenRefused> {
        match &self.used_for {
            Some(earlier) if earlier != key_sha256 => {
                Err(TokenRefused::Used { id: id.to_owned(), subject: self.subject.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Whether `user` has created this token.
    pub fn was_created_by(&self, user: &Subject) -> bool {
        user.kind == Role::Operator && self.created_by.as_ref() == Some(&user.name)
    }

    /// Whether a client can still exchange this token for its first certificate. `now_ms` is in
    /// milliseconds since the Unix epoch.
    pub fn is_spare(&self, now_ms: u64) -> bool {
        !self.revoked && self.used_for.is_none() && now_ms < self.expires_at_ms
    }

    /// Returns true if an operator or a viewer has logged in with this token and may still have a
    /// valid certificate. `now_ms` is in milliseconds since the Unix epoch.
    pub fn has_logged_in_user(&self, now_ms: u64) -> bool {
        let life_s = if self.signed_by.is_some() { USER_LIFE } else { OLD_LIFE };
        // The time of the login is not stored. Assume the latest possible time, which is when the
        // token expires.
        let ends_ms = self.expires_at_ms.saturating_add(life_s.unsigned_abs() * 1000);
        !self.revoked && self.used_for.is_some() && self.subject.kind != Role::Agent && now_ms < ends_ms
    }
}

/// Returns whether two texts are equal. The comparison takes the same time for all texts of the
/// same length, so its duration reveals no part of a secret.
pub fn same(left: &str, right: &str) -> bool {
    let differences = left.bytes().zip(right.bytes()).fold(0, |all, (l, r)| black_box(all | (l ^ r)));
    left.len() == right.len() && differences == 0
}
