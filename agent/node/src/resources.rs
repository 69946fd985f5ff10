//! Values that only some steps need, such as this node's settings and a source of credentials for
//! joining the cluster.

use std::sync::Arc;

use liftlock_trust::encryption::SecretKey;

use crate::addons::Addons;
use crate::advice::{Adviser, PlainDrains};
use crate::hook_commands::Hooks;
use crate::invitation::{Invitations, NoInvitations};
use crate::redeploy::replacement::Replacement;
use crate::signing::Signing;

/// The values that only some steps need, such as this node's settings for hooks and add-ons.
#[derive(Clone)]
pub struct Resources {
    /// The settings for replacing this node's whole system. `None` if the configuration has none.
    pub redeploy: Option<Arc<Replacement>>,
    /// The folders that contain add-ons, and the settings for applying these add-ons.
    pub addons: Arc<Addons>,
    /// The commands on this node that a plan may name as hooks.
    pub hooks: Arc<Hooks>,
    /// The source from which a new machine gets the credentials to join the cluster.
    pub invitations: Arc<dyn Invitations>,
    /// Tells a drain what it must wait for.
    pub adviser: Arc<dyn Adviser>,
    /// The key with which this machine decrypts its credentials for joining the cluster. `None` if
    /// the agent could not store a key.
    pub invitation_key: Option<SecretKey>,
    /// The settings under `[signing]`. They say who must sign a plan, and which cluster the agent's
    /// machine may belong to.
    pub signing: Arc<Signing>,
    /// The SHA-256 of each package that the current plan may install. An empty list allows all
    /// packages.
    pub package_digests: Vec<String>,
}

impl Default for Resources {
    fn default() -> Self {
        Self {
            redeploy: None,
            addons: Arc::default(),
            hooks: Arc::default(),
            invitations: Arc::new(NoInvitations),
            adviser: Arc::new(PlainDrains),
            invitation_key: None,
            signing: Arc::default(),
            package_digests: Vec::new(),
        }
    }
}
