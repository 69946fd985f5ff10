//! Encrypts with the secret that the coordinators share and that etcd never sees.

use std::io;

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce};
use ring::error::Unspecified;
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SystemRandom, generate};

const MIN_LENGTH: usize = 32;

/// A symmetric key, so that somebody who can write to etcd cannot plant a CA either.
pub(super) struct Secret(LessSafeKey);

impl Secret {
    /// Derives the key from random text. `None` if the text is too short.
    pub(super) fn new(text: &str) -> Option<Self> {
        let text = Some(text.trim()).filter(|text| text.len() >= MIN_LENGTH)?;
        let extracted = Salt::new(HKDF_SHA256, b"liftlock store").extract(text.as_bytes());
        let key = extracted.expand(&[b"ca"], &CHACHA20_POLY1305).ok()?;
        Some(Self(LessSafeKey::new(key.into())))
    }

    /// Returns a random nonce, followed by the encrypted data.
    pub(super) fn seal(&self, mut data: Vec<u8>) -> io::Result<Vec<u8>> {
        let failed = |Unspecified| io::Error::other("the cryptography library failed and gave no reason");
        let nonce: [u8; NONCE_LEN] = generate(&SystemRandom::new()).map_err(failed)?.expose();
        let unique = Nonce::assume_unique_for_key(nonce);
        self.0.seal_in_place_append_tag(unique, Aad::empty(), &mut data).map_err(failed)?;
        Ok([nonce.as_slice(), &data].concat())
    }

    /// `None` if the data was sealed with another secret, or was changed.
    pub(super) fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, data) = sealed.split_first_chunk()?;
        let (nonce, mut data) = (Nonce::assume_unique_for_key(*nonce), data.to_vec());
        Some(self.0.open_in_place(nonce, Aad::empty(), &mut data).ok()?.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_secret_opens_unchanged_data() {
        let secret = |letter: &str| Secret::new(&letter.repeat(MIN_LENGTH)).unwrap();
        let mut sealed = secret("a").seal(b"key".to_vec()).unwrap();
        assert_eq!(secret("a").open(&sealed).unwrap(), b"key");
        assert_eq!(secret("b").open(&sealed), None);
        sealed[NONCE_LEN] ^= 1;
        assert_eq!(secret("a").open(&sealed), None);
        assert!(Secret::new("short").is_none());
    }
}
