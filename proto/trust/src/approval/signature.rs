//! Operators' signatures of plans.

use liftlock_proto::plan::Purpose;
use liftlock_proto::same_fields;
use serde::{Deserialize, Serialize};

use super::Hash;
use crate::ssh;

/// The SSH signature namespace for plans. A signature for Git or for a login has another namespace.
/// Such a signature is therefore never valid for a plan, even if it was made with the same key.
pub const NAMESPACE: &str = "liftlock-plan";

/// An operator's signature, not verified yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Signature {
    /// What the signature allows: the upgrade, or its rollback.
    pub purpose: Purpose,
    /// When the signature expires, in milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
    /// The SSH signature of the [`statement`], in PEM format. It contains the signer's public key.
    pub pem: String,
}

same_fields! { Signature { purpose, expires_at_ms, pem } }

/// The contents of a verified signature: its key, its purpose and its expiry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Signed {
    /// The [`ssh::fingerprint`] of the signer's key.
    pub key: String,
    /// What the signature allows: the upgrade, or its rollback.
    pub purpose: Purpose,
    /// When the signature expires, in milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
}

/// The text that an operator signs. `root` is the root of the Merkle [`Tree`](super::Tree) of the
/// plans.
pub fn statement(root: &Hash, purpose: Purpose, expires_at_ms: u64) -> String {
    let root = hex::encode(root);
    format!("liftlock approval 1\npurpose: {purpose}\nexpires-at-ms: {expires_at_ms}\nroot: {root}\n")
}

impl Signature {
    /// Verifies that this is a valid signature for `root`, and returns `None` if it is not. `root`
    /// is the Merkle root of the signed plans.
    pub fn verify(&self, root: &Hash) -> Option<Signed> {
        let Self { purpose, expires_at_ms, ref pem } = *self;
        let key = ssh::signer(pem, NAMESPACE, &statement(root, purpose, expires_at_ms))?;
        Some(Signed { key, purpose, expires_at_ms })
    }
}

#[cfg(test)]
mod tests {
    use ssh_key::private::Ed25519Keypair;
    use ssh_key::{LineEnding, PrivateKey};

    use super::*;
    use crate::ssh::fingerprint;
    use ssh_key::HashAlg;

    #[test]
    fn signature_is_invalid_if_any_signed_field_or_the_namespace_is_changed() {
        let (key, root) = (PrivateKey::from(Ed25519Keypair::from_seed(&[7; 32])), [1; 32]);
        let sign = |namespace| {
            let text = statement(&root, Purpose::Raise, 5);
            let pem = key.sign(namespace, HashAlg::Sha512, text.as_bytes()).unwrap().to_pem(LineEnding::LF);
            Signature { purpose: Purpose::Raise, expires_at_ms: 5, pem: pem.unwrap() }
        };
        let signature = sign(NAMESPACE);
        assert_eq!(signature.verify(&root).unwrap().key, fingerprint(key.public_key()).unwrap());
        assert_eq!(signature.verify(&[2; 32]), None);
        assert_eq!(Signature { purpose: Purpose::RollBack, ..signature.clone() }.verify(&root), None);
        assert_eq!(Signature { expires_at_ms: 6, ..signature }.verify(&root), None);
        assert_eq!(sign("git").verify(&root), None);
    }
}
