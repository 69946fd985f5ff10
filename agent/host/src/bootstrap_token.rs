//! The token with which a machine joins the cluster.

use secrecy::{ExposeSecret, SecretString};

use super::{HostError, HostResult};

/// A bootstrap token (<https://kubernetes.io/docs/reference/access-authn-authz/bootstrap-tokens/>).
/// It has an id of 6 characters and a secret of 16 characters. Each character is a letter or a
/// digit.
#[derive(Debug, Clone)]
pub struct BootstrapToken {
    /// The public part of the token.
    pub id: String,
    /// The secret part of the token.
    pub secret: SecretString,
}

impl BootstrapToken {
    const LETTERS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

    /// Creates a random token.
    pub fn new() -> HostResult<Self> {
        Ok(Self { id: Self::letters(6)?, secret: Self::letters(16)?.into() })
    }

    /// The whole token: both parts with a dot between them, as kubeadm expects it.
    pub fn whole(&self) -> SecretString {
        format!("{}.{}", self.id, self.secret.expose_secret()).into()
    }

    /// Returns `count` random letters and digits. Every character is equally likely.
    fn letters(count: usize) -> HostResult<String> {
        let mut text = String::new();
        while text.len() < count {
            let mut bytes = [0; 32];
            getrandom::fill(&mut bytes).map_err(|error| HostError::Malformed {
                what: "cannot create a bootstrap token".to_owned(),
                why: format!("the system provides no random numbers. Cause: {error}"),
            })?;
            // Skip bytes of 252 and above, so that all 36 characters are equally likely. 252 is the
            // largest multiple of 36 that fits into a byte.
            let fair = bytes.into_iter().filter(|byte| *byte < 252);
            let letters = fair.filter_map(|byte| Self::LETTERS.get(usize::from(byte % 36)));
            text.extend(letters.map(|letter| char::from(*letter)).take(count - text.len()));
        }
        Ok(text)
    }

    /// Reads a token of the form `id.secret`. Returns `None` for any other text.
    pub fn parse(text: &str) -> Option<Self> {
        let valid = |text: &str, length| {
            text.len() == length && text.bytes().all(|byte| Self::LETTERS.contains(&byte))
        };
        let (id, secret) = text.split_once('.')?;
        (valid(id, 6) && valid(secret, 16)).then(|| Self { id: id.to_owned(), secret: secret.into() })
    }
}
