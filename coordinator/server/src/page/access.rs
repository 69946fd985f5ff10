//! Controls access to the web page. `liftlock page` asks the coordinator for a sign-in code, and a
//! browser exchanges the code for a session.
//!
//! A session has the same rights as the certificate that `liftlock page` used. The session ends
//! when this certificate expires or is revoked. A restart of the coordinator invalidates all codes
//! and sessions, because they exist only in memory.

use std::sync::{Mutex, MutexGuard, PoisonError};

use liftlock_identity::authority::IdentityError;
use liftlock_identity::subject::{Peer, Role};
use sha2::{Digest, Sha256};

/// How long a sign-in code is valid, in milliseconds.
pub(crate) const CODE_LIFE_MS: u64 = 2 * 60 * 1000;

/// How long a session lasts, in milliseconds.
pub(crate) const SESSION_LIFE_MS: u64 = 12 * 60 * 60 * 1000;

/// The maximum number of sign-in codes that one operator can have at the same time. The same limit
/// applies to sessions. At the limit, a new code or session replaces the operator's oldest one.
const MAX_GRANTS_PER_OPERATOR: usize = 10;

/// The characters that a sign-in code can contain. Letters that look like digits are left out.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";

/// The valid sign-in codes and the sessions.
#[derive(Default)]
pub(crate) struct Access {
    codes: Mutex<Grants>,
    sessions: Mutex<Grants>,
}

/// Someone who is signed in.
#[derive(Clone)]
pub(crate) struct Visitor {
    /// The operator's client certificate. The session has the same rights as this certificate.
    pub(crate) peer: Peer,
    /// The CSRF token, which every form must contain. Other sites cannot know this token, so they
    /// cannot submit a form on behalf of the visitor.
    pub(crate) form_token: String,
    /// The name of the cluster to which the visitor is signed in.
    pub(crate) cluster: String,
}

/// A new session of the web page.
pub(crate) struct Session {
    /// The secret of the session, which the browser sends in a cookie.
    pub(crate) secret: String,
    /// The operator's client certificate. The session has the same rights as this certificate.
    pub(crate) peer: Peer,
}

/// A list of secrets, each with its owner. The secrets are either sign-in codes or session cookies.
/// Only the hash of each secret is kept.
#[derive(Default)]
struct Grants(Vec<Grant>);

struct Grant {
    secret_sha256: String,
    peer: Peer,
    ends_at_ms: u64,
}

impl Visitor {
    /// Whether the visitor may change the rollout.
    pub(crate) fn may_order(&self) -> bool {
        self.peer.subject.kind == Role::Operator
    }
}

impl Access {
    /// Creates a sign-in code for the owner of the certificate `peer`. `now_ms` must come from a
    /// monotonic clock, here and in all other methods of [`Access`].
    pub(crate) fn invite(&self, peer: Peer, now_ms: u64) -> Result<String, IdentityError> {
        let characters = random::<10>()?.map(|byte| ALPHABET.get(usize::from(byte) % ALPHABET.len()));
        let code: String = characters.into_iter().flatten().map(|byte| char::from(*byte)).collect();
        lock(&self.codes).add(&code, peer, now_ms, CODE_LIFE_MS);
        let (first, second) = code.split_at(code.len() / 2);
        Ok(format!("{first}-{second}"))
    }

    /// Exchanges a code for a session. `None` if the code is unknown, expired or used.
    pub(crate) fn sign_in(&self, code: &str, now_ms: u64) -> Result<Option<Session>, IdentityError> {
        let secret = hex::encode(random::<32>()?);
        let Some(peer) = lock(&self.codes).take(&normalize_code(code), now_ms) else { return Ok(None) };
        lock(&self.sessions).add(&secret, peer.clone(), now_ms, SESSION_LIFE_MS);
        Ok(Some(Session { secret, peer }))
    }

    /// Finds the owner of a session. `None` if the session has ended.
    pub(crate) fn visitor(&self, secret: &str, now_ms: u64) -> Option<Visitor> {
        let peer = lock(&self.sessions).find(secret, now_ms)?;
        Some(Visitor { peer, form_token: sha256(&format!("form {secret}")), cluster: String::new() })
    }

    /// Ends a session.
    pub(crate) fn sign_out(&self, secret: &str, now_ms: u64) {
        lock(&self.sessions).take(secret, now_ms);
    }
}

impl Grants {
    fn add(&mut self, secret: &str, peer: Peer, now_ms: u64, life_ms: u64) {
        self.0.retain(|grant| now_ms < grant.ends_at_ms);
        let is_own = |grant: &Grant| grant.peer.subject == peer.subject;
        if self.0.iter().filter(|grant| is_own(grant)).count() >= MAX_GRANTS_PER_OPERATOR
            && let Some(oldest) = self.0.iter().position(is_own)
        {
            self.0.remove(oldest);
        }
        self.0.push(Grant {
            secret_sha256: sha256(secret),
            peer,
            ends_at_ms: now_ms.saturating_add(life_ms),
        });
    }

    fn position(&self, secret: &str, now_ms: u64) -> Option<usize> {
        let secret_sha256 = sha256(secret);
        self.0.iter().position(|grant| grant.secret_sha256 == secret_sha256 && now_ms < grant.ends_at_ms)
    }

    fn find(&self, secret: &str, now_ms: u64) -> Option<Peer> {
        self.0.get(self.position(secret, now_ms)?).map(|grant| grant.peer.clone())
    }

    fn take(&mut self, secret: &str, now_ms: u64) -> Option<Peer> {
        let position = self.position(secret, now_ms)?;
        Some(self.0.remove(position).peer)
    }
}

/// Normalises a sign-in code that a user has typed. Removes separators such as spaces and hyphens,
/// converts the code to upper case, and corrects look-alike letters: `O` becomes `0`, while `I` and
/// `L` become `1`.
fn normalize_code(code: &str) -> String {
    let letters = code.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_uppercase());
    letters
        .map(|letter| match letter {
            'O' => '0',
            'I' | 'L' => '1',
            other => other,
        })
        .collect()
}

fn random<const N: usize>() -> Result<[u8; N], IdentityError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(IdentityError::Random)?;
    Ok(bytes)
}

fn sha256(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

fn lock(grants: &Mutex<Grants>) -> MutexGuard<'_, Grants> {
    grants.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use liftlock_identity::subject::Subject;

    use super::*;

    fn peer(name: &str, kind: Role) -> Peer {
        crate::testing::peer(Subject { kind, name: name.to_owned() })
    }

    fn alice() -> Peer {
        peer("alice", Role::Operator)
    }

    #[test]
    fn sign_in_code_works_once_and_expires_after_two_minutes() {
        let access = Access::default();
        let code = access.invite(alice(), 0).unwrap();
        let session = access.sign_in(&code, CODE_LIFE_MS - 1).unwrap().unwrap();
        assert_eq!(session.peer, alice());
        assert!(access.sign_in(&code, 0).unwrap().is_none(), "it is used");
        let late = access.invite(alice(), 0).unwrap();
        assert!(access.sign_in(&late, CODE_LIFE_MS).unwrap().is_none(), "it has expired");
        assert!(access.sign_in("", 0).unwrap().is_none());
    }

    /// The code may be typed in lower case, and with letters in place of similar digits (`o` for
    /// `0`).
    #[test]
    fn sign_in_code_is_case_insensitive_and_accepts_the_letter_o_as_zero() {
        assert_eq!(normalize_code(" oil0-abcde\n"), "0110ABCDE");
        let access = Access::default();
        let code = access.invite(alice(), 0).unwrap();
        let typed = code.to_lowercase().replace('-', " ").replace('0', "o").replace('1', "l");
        assert!(access.sign_in(&typed, 0).unwrap().is_some(), "{code}");
    }

    #[test]
    fn web_session_ends_after_twelve_hours_or_when_the_user_signs_out() {
        let access = Access::default();
        let open = || access.sign_in(&access.invite(alice(), 0).unwrap(), 0).unwrap().unwrap().secret;
        let (first, second) = (open(), open());
        let visitor = access.visitor(&first, SESSION_LIFE_MS - 1).unwrap();
        assert!(visitor.may_order() && visitor.form_token != access.visitor(&second, 0).unwrap().form_token);
        assert!(access.visitor(&first, SESSION_LIFE_MS).is_none());
        access.sign_out(&second, 0);
        assert!(access.visitor(&second, 0).is_none() && access.visitor("", 0).is_none());
    }

    #[test]
    fn oldest_session_ends_when_an_operator_exceeds_the_session_limit() {
        let access = Access::default();
        let open = |peer| access.sign_in(&access.invite(peer, 0).unwrap(), 0).unwrap().unwrap().secret;
        let viewer = open(peer("vera", Role::Viewer));
        let secrets: Vec<String> = (0..=MAX_GRANTS_PER_OPERATOR).map(|_| open(alice())).collect();
        assert!(access.visitor(&secrets[0], 0).is_none());
        assert!(secrets[1..].iter().all(|secret| access.visitor(secret, 0).is_some()));
        assert!(!access.visitor(&viewer, 0).unwrap().may_order(), "a viewer keeps its session");
    }
}
