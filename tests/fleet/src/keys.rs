//! The SSH keys with which operators sign plans in the tests. Each key is derived from the
//! operator's name, so the keys are not secret.

use anyhow::Result;
use sha2::{Digest as _, Sha256};
use ssh_key::PrivateKey;
use ssh_key::private::Ed25519Keypair;

/// The operators whose signatures the agents accept.
pub const SIGNERS: [&str; 2] = ["alice", "bob"];

/// The key of the operator with this name.
pub fn private_key(operator: &str) -> PrivateKey {
    Ed25519Keypair::from_seed(&Sha256::digest(operator).into()).into()
}

/// Returns the table `[signing]` for an agent's configuration. The agent then accepts a plan only
/// if `required` of the [`SIGNERS`] have signed it.
pub fn signing_table(required: usize) -> Result<String> {
    let keys = SIGNERS.iter().map(|operator| private_key(operator).public_key().to_openssh());
    Ok(format!("[signing]\nkeys = {:?}\nrequired = {required}\n", keys.collect::<Result<Vec<_>, _>>()?))
}
