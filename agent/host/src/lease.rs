//! The agent's side of a lease: a fencing token and a deadline on the monotonic clock.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use liftlock_proto::name::FencingToken;
use liftlock_proto::v1::RewrittenFile;

use crate::Clock;

/// Proves that the agent held the lease a moment ago. A permit cannot be cloned, so each change of
/// the node needs a new one.
#[derive(Debug)]
pub struct Permit {
    token: FencingToken,
    state: Arc<Mutex<State>>,
}

impl Permit {
    /// The fencing token of the lease.
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// Checks that the agent still holds the lease. The lease may have expired since this permit
    /// was made, for example during a slow call to systemd.
    pub fn still_holds(&self, clock: &dyn Clock) -> Result<(), LeaseLost> {
        ensure_held(self.token, &self.state, clock)
    }
}

/// The lease ended, was refused, or could not be renewed. The agent must not start anything else.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the agent has lost lease {token} and may no longer change this node. Cause: {why}")]
pub struct LeaseLost {
    /// The fencing token of the lost lease.
    pub token: FencingToken,
    /// Why the agent no longer holds the lease.
    pub why: String,
}

/// A lease that the coordinator granted to this node.
#[derive(Debug)]
pub struct Lease {
    token: FencingToken,
    state: Arc<Mutex<State>>,
    known: Vec<RewrittenFile>,
}

#[derive(Debug)]
enum State {
    Held { deadline: Duration },
    Lost { why: String },
}

impl Lease {
    /// A lease that ends at `deadline` on the monotonic clock unless it is renewed.
    pub fn new(token: FencingToken, deadline: Duration) -> Self {
        Self { token, state: Arc::new(Mutex::new(State::Held { deadline })), known: Vec::new() }
    }

    /// Stores the earlier state of the files that kubeadm will overwrite. The coordinator sends
    /// this state with the lease. [`Self::rewritten_files`] reads it.
    #[must_use]
    pub fn with_rewritten_files(self, known: Vec<RewrittenFile>) -> Self {
        Self { known, ..self }
    }

    /// Describes the files that kubeadm will overwrite. The agent reported this description
    /// earlier, and the coordinator included it in the lease. Empty if the lease came without a
    /// description.
    pub fn rewritten_files(&self) -> &[RewrittenFile] {
        &self.known
    }

    /// The lease's fencing token.
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// Extends the deadline. Never shortens the deadline, and never restores a lost lease.
    pub fn renew(&self, deadline: Duration) {
        let mut state = lock(&self.state);
        if let State::Held { deadline: held } = &mut *state {
            *held = deadline.max(*held);
        }
    }

    /// Ends the lease at once, because the coordinator has revoked it, or because the agent has
    /// seen a higher fencing token.
    pub fn lose(&self, why: &str) {
        *lock(&self.state) = State::Lost { why: why.to_owned() };
    }

    /// Returns a [`Permit`], which proves that the agent still holds the lease. If the agent has
    /// lost the lease, the error says why.
    pub fn permit(&self, clock: &dyn Clock) -> Result<Permit, LeaseLost> {
        ensure_held(self.token, &self.state, clock)?;
        Ok(Permit { token: self.token, state: Arc::clone(&self.state) })
    }
}

fn ensure_held(token: FencingToken, state: &Mutex<State>, clock: &dyn Clock) -> Result<(), LeaseLost> {
    let why = match &*lock(state) {
        State::Held { deadline } if clock.monotonic() < *deadline => return Ok(()),
        State::Held { .. } => "the lease could not be renewed in time".to_owned(),
        State::Lost { why } => why.clone(),
    };
    Err(LeaseLost { token, why })
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use proptest::prelude::*;

    use super::*;

    struct At(u64);

    #[async_trait]
    impl Clock for At {
        fn monotonic(&self) -> Duration {
            Duration::from_secs(self.0)
        }

        fn unix_ms(&self) -> u64 {
            0
        }

        async fn sleep(&self, _duration: Duration) {}
    }

    fn lease(deadline: u64) -> Lease {
        Lease::new(FencingToken(7), Duration::from_secs(deadline))
    }

    #[test]
    fn agent_may_change_the_node_only_until_its_lease_expires() {
        assert_eq!(lease(30).permit(&At(29)).unwrap().token(), FencingToken(7));
        let lost = lease(30).permit(&At(30)).unwrap_err().to_string();
        assert!(lost.contains("lease 7") && lost.contains("could not be renewed in time"), "{lost}");
    }

    #[test]
    fn permission_to_change_the_node_ends_when_the_lease_expires_or_is_lost() {
        let (renewed, lost) = (lease(30), lease(30));
        let (still, not) = (renewed.permit(&At(29)).unwrap(), lost.permit(&At(29)).unwrap());
        renewed.renew(Duration::from_mins(1));
        lost.lose("lease 8 was granted after it");
        assert_eq!(still.still_holds(&At(59)), Ok(()));
        assert!(still.still_holds(&At(60)).unwrap_err().why.contains("renewed in time"));
        assert_eq!(not.still_holds(&At(29)).unwrap_err().why, "lease 8 was granted after it");
    }

    #[test]
    fn renewal_does_not_restore_a_revoked_lease() {
        let lease = lease(30);
        lease.lose("lease 8 was granted after it");
        lease.renew(Duration::from_secs(90));
        let lost = lease.permit(&At(1)).unwrap_err();
        assert_eq!(lost.why, "lease 8 was granted after it");
    }

    proptest! {
        // Invariant: LEASE-4
        #[test]
        fn renewal_never_shortens_a_lease(deadlines in prop::collection::vec(0..100u64, 1..9), at in 0..120u64) {
            let lease = lease(0);
            for deadline in &deadlines {
                lease.renew(Duration::from_secs(*deadline));
            }
            prop_assert_eq!(lease.permit(&At(at)).is_ok(), deadlines.iter().any(|deadline| at < *deadline));
        }
    }
}
