//! Decides whether this node carries out an order of the coordinator. The checks use only this
//! node's own configuration and files, so they protect the node even if an attacker controls the
//! coordinator.

use std::io;

use camino::Utf8PathBuf;
use liftlock_agent_engine::journal::{Header, JournalError};
use liftlock_agent_engine::recovery::Journals;
use liftlock_agent_host::HostError;
use liftlock_agent_node::cluster_ca;
use liftlock_proto::name::{FencingToken, NodeName, PlanId};
use liftlock_proto::plan::{Purpose, Role};
use liftlock_proto::step::Step;
use liftlock_proto::v1::Approval;
use liftlock_trust::approval::{self, NodeAuthorization, SignatureError, Signed, Signers, Work};
use liftlock_trust::encryption::Recipient;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::session::duties::AgentContext;

/// The name of a file in the state folder. The file stores the last signed lease that this node has
/// accepted. See [`Last`].
const LAST: &str = "signed-lease.json";

/// The name of a file in the state folder. The file stores the CA of this machine's cluster. The
/// agent writes the file before the machine leaves or joins a cluster. Once the file exists, the
/// machine can join only a cluster that has this CA.
pub const PINNED_CA: &str = "cluster-ca.json";

/// Why this node does not carry out an order.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refused {
    #[error(
        "this node runs only signed plans, but the coordinator sent no signature. Hint: Run `liftlock \
         approve --sign KEY`"
    )]
    NoApproval,
    #[error("{0}")]
    Unsigned(#[from] SignatureError),
    #[error(
        "the coordinator's request differs from the signed plan, so the agent refuses it. Cause: {0}. \
         Hint: Check whether somebody has tampered with the coordinator"
    )]
    Differs(String),
    #[error(
        "this plan is outdated. The node has already run a plan that was signed later. Hint: Run `liftlock \
         abort` and apply your plan again. Hint: If the plan that already ran has a signature date in the \
         future, also remove the file {LAST} from the agent's state folder (/var/lib/liftlock)"
    )]
    Outdated,
    #[error(
        "the plan is signed for a cluster with the CA {signed}, but this machine belongs to the cluster \
         with the CA {own}. Hint: To move the machine to another cluster, enrol it again"
    )]
    OtherCluster { signed: String, own: String },
    #[error(
        "this node refuses the coordinator's request to run `kubeadm reset`. Cause: {0}. Hint: Check \
         whether somebody has tampered with the coordinator"
    )]
    BareReset(&'static str),
    #[error("the control plane cannot encrypt the credentials, because the joining machine's public key is \
         invalid. Cause: {}", liftlock_proto::message::without_hints(.0))]
    InvitationKey(&'static str),
    #[error("cannot use {path}. Cause: {source}")]
    File { path: Utf8PathBuf, source: io::Error },
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Journal(#[from] JournalError),
}

/// The restrictions that apply while this node runs an accepted lease.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Admitted {
    /// The SHA-256 of each package that may be installed. If the list is empty, any package is
    /// allowed.
    pub(crate) package_digests: Vec<String>,
    /// This machine may join only the cluster whose CA certificates have these hashes. If the list
    /// is empty, any cluster is allowed.
    pub(crate) cluster_ca: Vec<String>,
    /// Whether this node has already completed the lease's steps under the same signed plan. If so,
    /// it does not run them again.
    pub(crate) is_done: bool,
}

/// The last signed lease that this node has accepted.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Last {
    token: FencingToken,
    share: NodeAuthorization,
    is_rollback: bool,
    /// The node has completed the plan's steps, and no rollback has started since then.
    is_done: bool,
}

/// If this node requires signatures, checks that a signed plan allows these preparation steps.
/// Returns the SHA-256 digests of the allowed packages. An empty list means that every package is
/// allowed.
pub(crate) async fn preparations(
    place: &AgentContext,
    plan: &PlanId,
    steps: &[Step],
    approval: Option<&Approval>,
) -> Result<Vec<String>, Refused> {
    let Some(signers) = &place.resources.signing.signers else { return Ok(Vec::new()) };
    let (share, signed) = open(place, &place.node, approval).await?;
    same("the plan's id", &PlanId::of_hash(&share.plan).ok().as_ref(), &Some(plan))?;
    same("the list of steps", share.prepare.as_slice(), steps)?;
    signers.check(Work::Upgrade, &signed, place.host.clock.unix_ms())?;
    Ok(share.package_digests)
}

/// Checks whether this node may run the steps of a lease. The agent calls this function before the
/// first step. The function also stores the signed lease and the cluster's CA, which the agent
/// needs to check later orders.
pub(crate) async fn lease(
    place: &AgentContext,
    journals: &Journals,
    lease: &Header,
    approval: Option<&Approval>,
) -> Result<Admitted, Refused> {
    // If the lease has a journal, this node has already accepted the lease. The lease's steps must
    // then match the steps in the journal. Such a lease continues even if its signatures have
    // expired, so that the node does not stay half upgraded.
    let (share, is_done) = if journals.has(&lease.plan, lease.token)? {
        let last = read::<Last>(place, LAST)?.filter(|last| last.token == lease.token);
        (last.map(|last| last.share), false)
    } else {
        refuse_bare_reset(place, journals, lease).await?;
        let signers = place.resources.signing.signers.as_ref();
        let last = match signers {
            Some(signers) => Some(signed_lease(place, signers, lease, approval).await?),
            None => None,
        };
        pin_cluster(place, lease, last.as_ref().map(|last| &last.share)).await?;
        let Some(last) = last else {
            tracing::warn!(
                plan = %lease.plan,
                "this node does not check the signatures of plans, so anyone who controls the coordinator \
                 also controls this node. Hint: Add [signing] to /etc/liftlock/agent.toml"
            );
            return Ok(Admitted { cluster_ca: pinned(place, lease)?, ..Admitted::default() });
        };
        write(place, LAST, &last)?;
        let is_done = last.is_done && last.share.rollback_steps.as_ref() != Some(&lease.steps);
        (Some(last.share), is_done)
    };
    let package_digests = share.map_or_default(|share| share.package_digests);
    Ok(Admitted { package_digests, cluster_ca: pinned(place, lease)?, is_done })
}

/// Records that a lease has succeeded.
pub(crate) fn succeeded(place: &AgentContext, token: FencingToken) -> Result<(), Refused> {
    if place.resources.signing.signers.is_none() {
        return Ok(());
    }
    match read::<Last>(place, LAST)?.filter(|last| last.token == token) {
        Some(last) => write(place, LAST, &Last { is_done: !last.is_rollback, ..last }),
        None => Ok(()),
    }
}

/// Checks whether this control plane may give join credentials to a machine. Returns the key for
/// encrypting these credentials. If this node requires signatures, the key comes from the signed
/// plan. Otherwise it is `offered_key`.
pub(crate) async fn invitation(
    place: &AgentContext,
    joining: &NodeName,
    role: Role,
    offered_key: &str,
    approval: Option<&Approval>,
) -> Result<Option<Recipient>, Refused> {
    let Some(signers) = &place.resources.signing.signers else {
        let key = Some(offered_key).filter(|key| !key.is_empty());
        return key.map(str::parse).transpose().map_err(Refused::InvitationKey);
    };
    let (share, signed) = open(place, joining, approval).await?;
    let signed_role = share.steps.iter().find_map(|step| match step {
        Step::KubeadmJoin { role, .. } => Some(*role),
        _ => None,
    });
    same("the role of the machine that is joining the cluster", &signed_role, &Some(role))?;
    signers.check(Work::Upgrade, &signed, place.host.clock.unix_ms())?;
    share.invitation_key.unwrap_or_default().parse().map(Some).map_err(Refused::InvitationKey)
}

async fn signed_lease(
    place: &AgentContext,
    signers: &Signers,
    lease: &Header,
    approval: Option<&Approval>,
) -> Result<Last, Refused> {
    let (share, signed) = open(place, &place.node, approval).await?;
    same("the plan's hash", &share.plan, &lease.plan_hash)?;
    let is_rollback = match (lease.purpose, &share.rollback_steps) {
        (Purpose::Raise, _) if lease.steps == share.steps => false,
        (Purpose::Raise, Some(steps)) if lease.steps == *steps => true,
        (Purpose::RollBack, None) if lease.steps == share.steps => true,
        _ => return Err(Refused::Differs("the list of steps does not match".to_owned())),
    };
    let last = read::<Last>(place, LAST)?.filter(|last| last.share.position == share.position);
    let is_done = last.is_some_and(|last| last.is_done);
    let rollback = Work::rollback(is_done || share.rollback_steps.is_some(), share.rolls_back_on_failure);
    let work = if is_rollback { rollback } else { Work::Upgrade };
    signers.check(work, &signed, place.host.clock.unix_ms())?;
    // A rollback clears `is_done`, so that a later upgrade under this plan runs its steps again.
    Ok(Last { token: lease.token, share, is_rollback, is_done: is_done && !is_rollback })
}

/// Parses `approval`. Returns the signatures and this node's part of the signed plan. The caller
/// must check the signatures.
///
/// Fails if that part names a different node or cluster, or if the node has already accepted a
/// newer plan.
async fn open(
    place: &AgentContext,
    node: &NodeName,
    approval: Option<&Approval>,
) -> Result<(NodeAuthorization, Vec<Signed>), Refused> {
    let (share, signed) = approval::open(approval.ok_or(Refused::NoApproval)?).map_err(|why| {
        Refused::Differs(format!("this node's part of the signed plan cannot be parsed. Cause: {why}"))
    })?;
    same("the node's name", &share.node, node)?;
    let own = own_cluster(place).await?;
    if cluster_ca::filter_known(&share.cluster_ca, &own).is_empty() {
        return Err(Refused::OtherCluster { signed: share.cluster_ca.join(", "), own: own.join(", ") });
    }
    if read::<Last>(place, LAST)?.is_some_and(|last| last.share.position > share.position) {
        return Err(Refused::Outdated);
    }
    Ok((share, signed))
}

fn same<T: PartialEq + ?Sized>(what: &str, signed: &T, ordered: &T) -> Result<(), Refused> {
    if signed == ordered { Ok(()) } else { Err(Refused::Differs(format!("{what} does not match"))) }
}

/// Refuses a lease that would run `kubeadm reset` unsafely. The step directly before the reset must
/// be a drain. If this node runs etcd, the lease must also check etcd's quorum before the reset.
///
/// The quorum check is not required if the machine joined the cluster under the same plan. That
/// join may have failed and left an unhealthy etcd member, and the machine must still be able to
/// leave the cluster.
async fn refuse_bare_reset(place: &AgentContext, journals: &Journals, lease: &Header) -> Result<(), Refused> {
    let Some(reset) = lease.steps.iter().position(|step| matches!(step, Step::KubeadmReset { .. })) else {
        return Ok(());
    };
    let before = lease.steps.get(..reset).unwrap_or_default();
    if !matches!(before.last(), Some(Step::Drain { .. })) {
        return Err(Refused::BareReset("the request does not drain the node first"));
    }
    let host = &place.host;
    if before.iter().any(|step| matches!(step, Step::EtcdQuorumGate { .. }))
        || !host.files.exists(&host.layout.manifests().join("etcd.yaml")).await?
        // Skip the quorum check if the machine joined under this plan. A failed join can leave an
        // unhealthy etcd member behind, and the machine must still be able to leave the cluster.
        || journals.joined_under(&lease.plan)?
    {
        return Ok(());
    }
    Err(Refused::BareReset("the request has no step that checks etcd's quorum before the reset"))
}

/// Returns the hashes of the cluster's CA. Looks for them in the agent's configuration, then in the
/// node's files, then in [`PINNED_CA`]. The result is empty if the CA is unknown.
async fn own_cluster(place: &AgentContext) -> Result<Vec<String>, Refused> {
    let configured = &place.resources.signing.cluster_ca;
    let own = if configured.is_empty() { cluster_ca::own(&place.host).await? } else { configured.clone() };
    if own.is_empty() { Ok(read(place, PINNED_CA)?.unwrap_or_default()) } else { Ok(own) }
}

/// Stores the hashes of the cluster's CA if the lease makes this machine join or leave the cluster.
/// The machine may then join only a cluster with this CA.
async fn pin_cluster(
    place: &AgentContext,
    lease: &Header,
    share: Option<&NodeAuthorization>,
) -> Result<(), Refused> {
    if !lease.steps.iter().any(|step| matches!(step, Step::KubeadmJoin { .. } | Step::KubeadmReset { .. })) {
        return Ok(());
    }
    let own = own_cluster(place).await?;
    let cluster = share.map(|share| cluster_ca::filter_known(&share.cluster_ca, &own)).unwrap_or(own);
    if cluster.is_empty() { Ok(()) } else { write(place, PINNED_CA, &cluster) }
}

/// Returns the hashes of the pinned CA. This machine may join only a cluster that has this CA. The
/// result is empty if the lease has no join step, or if no CA is pinned.
fn pinned(place: &AgentContext, lease: &Header) -> Result<Vec<String>, Refused> {
    let joins = lease.steps.iter().any(|step| matches!(step, Step::KubeadmJoin { .. }));
    Ok(if joins { read(place, PINNED_CA)?.unwrap_or_default() } else { Vec::new() })
}

fn read<T: DeserializeOwned>(place: &AgentContext, name: &str) -> Result<Option<T>, Refused> {
    let path = place.host.layout.state_dir.join(name);
    let parse = |json: Vec<u8>| {
        let damaged = |error| {
            io::Error::other(format!(
                "the file is damaged. Cause: {error}. Hint: Remove the file, and try again"
            ))
        };
        serde_json::from_slice(&json).map_err(damaged)
    };
    let read = place.disk.read(&path).and_then(|json| json.map(parse).transpose());
    read.map_err(|source| Refused::File { path, source })
}

fn write(place: &AgentContext, name: &str, value: &impl Serialize) -> Result<(), Refused> {
    let path = place.host.layout.state_dir.join(name);
    let json = serde_json::to_vec(value).map_err(io::Error::other);
    json.and_then(|json| place.disk.replace(&path, &json)).map_err(|source| Refused::File { path, source })
}
