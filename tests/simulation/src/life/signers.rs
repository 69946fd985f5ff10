//! The operators who sign plans.

use liftlock_agent_node::cluster_ca;
use liftlock_agent_node::signing::Signing;
use liftlock_core::approval::Proposal;
use liftlock_keeper::Keeper;
use liftlock_model::Twin;
use liftlock_proto::plan::Purpose;
use liftlock_trust::approval::{NAMESPACE, Signature, Signers, fingerprint, statement};
use ssh_key::private::Ed25519Keypair;
use ssh_key::{HashAlg, LineEnding, PrivateKey};

/// The default of `--valid-for`.
const VALID_MS: u64 = 7 * 24 * 3_600_000;

fn keys(count: usize) -> impl Iterator<Item = PrivateKey> {
    (1..=u8::MAX).take(count).map(|number| Ed25519Keypair::from_seed(&[number; 32]).into())
}

/// `[signing]` of an agent that requires this many signatures.
pub(super) fn requiring(required: usize, twin: &Twin) -> Signing {
    let cluster_ca =
        twin.drive(cluster_ca::own(&twin.host("cp1"))).done().and_then(Result::ok).unwrap_or_default();
    let keys = keys(required).flat_map(|key| fingerprint(key.public_key())).collect();
    Signing {
        signers: (required > 0).then_some(Signers { keys, required }),
        cluster_ca,
        ..Signing::default()
    }
}

/// The first `count` operators run `liftlock approve`.
pub(super) fn approve(keeper: &Keeper, count: usize, purpose: Purpose, now_ms: u64) -> anyhow::Result<()> {
    for key in keys(count) {
        let proposal = Proposal::try_from(keeper.proposal()?.proposal.unwrap_or_default())?;
        if let Some(flaw) = proposal.flaw() {
            anyhow::bail!("this plan cannot be signed: {flaw}");
        }
        let expires_at_ms = now_ms + VALID_MS;
        let text = statement(&proposal.root(), purpose, expires_at_ms);
        let pem = key.sign(NAMESPACE, HashAlg::Sha512, text.as_bytes())?.to_pem(LineEnding::LF)?;
        keeper.approve(proposal.terms, Signature { purpose, expires_at_ms, pem }, "simulated")?;
    }
    Ok(())
}
