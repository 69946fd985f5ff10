//! Join tokens: `liftlock1.<id>.<secret>.<SHA-256 of the CA certificate>`.

use std::fmt;
use std::str::FromStr;

/// A join token. It can be used only once. Its `Debug` output omits the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The token's id: 8 lower-case hexadecimal digits. Lists of tokens show this id.
    pub id: String,
    /// The secret that the coordinator checks: 64 lower-case hexadecimal digits.
    pub secret: String,
    /// SHA-256 of the CA certificate's DER form, 64 lower-case hexadecimal digits.
    pub ca_sha256: String,
}

/// The input is not a join token. The error message does not quote the input, because the input may
/// contain a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is not a join token. A join token has the form liftlock1.ID.SECRET.HASH. Hint: To create one, run \
     `liftlock token create --node NAME`"
)]
pub struct JoinTokenError;

impl FromStr for JoinToken {
    type Err = JoinTokenError;

    fn from_str(text: &str) -> Result<Self, JoinTokenError> {
        let hex = |text: &str, digits: usize| {
            text.len() == digits && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
        };
        let parts: Vec<&str> = text.trim().split('.').collect();
        match parts.as_slice() {
            ["liftlock1", id, secret, ca] if hex(id, 8) && hex(secret, 64) && hex(ca, 64) => {
                Ok(Self { id: (*id).to_owned(), secret: (*secret).to_owned(), ca_sha256: (*ca).to_owned() })
            }
            _ => Err(JoinTokenError),
        }
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "liftlock1.{}.{}.{}", self.id, self.secret, self.ca_sha256)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken").field("id", &self.id).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn formatting_and_then_parsing_a_join_token_returns_the_original_token(id in "[0-9a-f]{8}", secret in "[0-9a-f]{64}", ca_sha256 in "[0-9a-f]{64}", end in "[ \r\n]{0,3}") {
            let token = JoinToken { id, secret, ca_sha256 };
            let (text, debug) = (format!("{token}{end}"), format!("{token:?}"));
            prop_assert!(!debug.contains(&token.secret));
            prop_assert_eq!(text.parse(), Ok(token));
        }

        #[test]
        fn token_with_a_missing_or_invalid_character_is_refused(
            mut text in "liftlock1[.][0-9a-f]{8}[.][0-9a-f]{64}[.][0-9a-f]{64}",
            index in 0..148_usize,
            instead in "[A-Z_é ]?",
        ) {
            text.replace_range(index..=index, &instead);
            prop_assert_eq!(text.parse::<JoinToken>(), Err(JoinTokenError));
        }
    }
}
