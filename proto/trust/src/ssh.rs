//! Operators' SSH keys, and signatures in the format of `ssh-keygen -Y sign`. This format lets
//! operators use the keys that they have, also in ssh-agent or on a hardware token.

use ring::signature as scheme;
use ssh_key::public::{KeyData, RsaPublicKey};
use ssh_key::{Algorithm, EcdsaCurve, HashAlg, PublicKey, SshSig};

/// The namespace of a signature with which a user logs in. The signed text is a [`login_statement`].
pub const LOGIN: &str = "liftlock-login";

/// The text that a user signs to get a certificate for the key of this signing request. Whoever
/// replays the signature gets a certificate for a key that they do not have.
pub fn login_statement(csr_der: &[u8]) -> String {
    format!("liftlock login 1\nrequest: {}\n", hex::encode(csr_der))
}

/// The fingerprint of a key as `ssh-keygen -l` prints it: `SHA256:…`. Fails for a key whose
/// signatures Liftlock cannot verify.
pub fn fingerprint(key: &PublicKey) -> Result<String, String> {
    let is_usable = match key.key_data() {
        KeyData::Rsa(rsa) => (2048..=8192).contains(&rsa.key_size()),
        KeyData::Ecdsa(ecdsa) => ecdsa.curve() != EcdsaCurve::NistP521,
        other => matches!(other.algorithm(), Algorithm::Ed25519 | Algorithm::SkEd25519),
    };
    if is_usable {
        return Ok(key.fingerprint(HashAlg::Sha256).to_string());
    }
    Err(format!(
        "Liftlock cannot use this key of the type {}. Note: It accepts Ed25519 (also on a hardware token), \
         ECDSA with 256 or 384 bits, and RSA with 2048 to 8192 bits. Hint: Create a key with `ssh-keygen -t \
         ed25519`",
        key.algorithm()
    ))
}

/// Returns the [`fingerprint`] of the key that has signed `text` in this namespace. `None` if `pem`
/// is no such signature.
pub fn signer(pem: &str, namespace: &str, text: &str) -> Option<String> {
    let signature = SshSig::from_pem(pem).ok().filter(|signature| signature.namespace() == namespace)?;
    let key = PublicKey::from(signature.public_key().clone());
    let signed = SshSig::signed_data(namespace, signature.hash_alg(), text.as_bytes()).ok()?;
    // TLS needs ring anyway, so RSA and ECDSA need no further library.
    match key.key_data() {
        KeyData::Rsa(rsa) => verify_rsa(rsa, &signed, &signature)?,
        KeyData::Ecdsa(ecdsa) => {
            let (scheme, bytes) = match ecdsa.curve() {
                EcdsaCurve::NistP256 => (&scheme::ECDSA_P256_SHA256_FIXED, 32),
                EcdsaCurve::NistP384 => (&scheme::ECDSA_P384_SHA384_FIXED, 48),
                EcdsaCurve::NistP521 => return None,
            };
            let (r, rest) = number(signature.signature_bytes(), bytes)?;
            let both = [r, number(rest, bytes)?.0].concat();
            scheme::UnparsedPublicKey::new(scheme, ecdsa.as_sec1_bytes()).verify(&signed, &both).ok()?;
        }
        _ => key.verify(namespace, text.as_bytes(), &signature).ok()?,
    }
    fingerprint(&key).ok()
}

fn verify_rsa(key: &RsaPublicKey, signed: &[u8], signature: &SshSig) -> Option<()> {
    let scheme = match signature.algorithm() {
        Algorithm::Rsa { hash: Some(HashAlg::Sha256) } => &scheme::RSA_PKCS1_2048_8192_SHA256,
        Algorithm::Rsa { hash: Some(HashAlg::Sha512) } => &scheme::RSA_PKCS1_2048_8192_SHA512,
        _ => return None,
    };
    let key =
        scheme::RsaPublicKeyComponents { n: unsigned(key.n().as_bytes()), e: unsigned(key.e().as_bytes()) };
    key.verify(scheme, signed, signature.signature_bytes()).ok()
}

/// SSH puts a zero before a number whose highest bit is set.
fn unsigned(digits: &[u8]) -> &[u8] {
    digits.strip_prefix(&[0]).unwrap_or(digits)
}

/// Reads a number in SSH's encoding, and returns it with exactly `width` bytes. Also returns the
/// bytes after it.
fn number(encoded: &[u8], width: usize) -> Option<(Vec<u8>, &[u8])> {
    let (length, rest) = encoded.split_first_chunk()?;
    let (digits, rest) = rest.split_at_checked(u32::from_be_bytes(*length).try_into().ok()?)?;
    let digits = unsigned(digits);
    Some(([&vec![0; width.checked_sub(digits.len())?], digits].concat(), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each entry has a key's type, its fingerprint, and what `ssh-keygen -Y sign` printed for "text".
    const SIGNATURES: &str = include_str!("../../../tests/fixtures/ssh/signatures.txt");

    #[test]
    fn signatures_of_the_real_ssh_keygen_are_verified() {
        let mut accepted = Vec::new();
        for entry in SIGNATURES.trim().split("\n\n") {
            let (head, pem) = entry.split_once('\n').unwrap();
            let (kind, key) = head.split_once(' ').unwrap();
            assert_eq!((signer(pem, LOGIN, "texts"), signer(pem, "git", "text")), (None, None), "{kind}");
            if let Some(found) = signer(pem, LOGIN, "text") {
                assert_eq!(found, key);
                accepted.push(kind);
            }
        }
        assert_eq!(accepted, ["ed25519-256", "ecdsa-256", "ecdsa-384", "rsa-2048", "rsa-4096"]);
    }

    #[test]
    fn short_and_padded_numbers_get_the_width_of_the_curve() {
        assert_eq!(number(&[0, 0, 0, 1, 7, 9], 2), Some((vec![0, 7], &[9][..])));
        assert_eq!(number(&[0, 0, 0, 3, 0, 200, 1], 2), Some((vec![200, 1], &[][..])));
        assert_eq!(number(&[0, 0, 0, 3, 1, 2, 3], 2), None);
    }
}
