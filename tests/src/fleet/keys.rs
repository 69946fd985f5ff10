//! The SSH keys of the tests' operators. Each key follows from its owner's name, so it is no secret.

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

/// The table `[signing]` of an agent that requires the signatures of this many [`SIGNERS`].
pub fn signing_table(required: usize) -> Result<String> {
    let keys = SIGNERS.iter().map(|operator| private_key(operator).public_key().to_openssh());
    Ok(format!("[signing]\nkeys = {:?}\nrequired = {required}\n", keys.collect::<Result<Vec<_>, _>>()?))
}
