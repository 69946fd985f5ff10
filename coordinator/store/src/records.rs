//! The records in the store: their keys and their contents.
//!
//! A rollout is split over several keys. So when an agent reports a step, the coordinator writes
//! one small value instead of the whole plan. The keys are:
//! - `rollout/N`: the head record. It contains all data of the rollout that is not under another
//!   key.
//! - `rollout/N/plan/I`: one node of the plan. This record never changes.
//! - `rollout/N/node/I`: the state of that node.
//! - `rollout/N/hook/M`: the progress of the hooks for the moment M, such as `before-plan`.
//! - `rollout/N/onward/S/I`: one node in the plan of a later stop. S is the stop's number. This
//!   record never changes.
//!
//! N is the rollout's number, counted from 1. A rollout exists as soon as its head record exists.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use liftlock_core::approval::Approved;
use liftlock_core::cluster::edits::RewrittenFiles;
use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::plan::follow::Releases;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_core::rollout::health::Baseline;
use liftlock_core::rollout::hooks::{Moment, Progress};
use liftlock_core::rollout::path_progress::{Next, NodeSummary, PathProgress, Stop};
use liftlock_core::rollout::{Intent, NodeState, Rollout};
use liftlock_identity::revocation::Revocation;
use liftlock_identity::scope::NodeRole;
use liftlock_identity::subject::Subject;
use liftlock_identity::token::TokenRecord;
use liftlock_proto::blocked::DrainOptions;
use liftlock_proto::name::{FencingToken, NodeName, PlanId};
use liftlock_proto::plan::{Plan, PlannedNode, Policy};
use liftlock_proto::version::KubernetesVersion;
use liftlock_proto::workers::PlannedPool;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::pruning::{GRANTED_KEY, Granted, RetentionLimits};
use super::staging::Stored;
use super::{Batch, Store, StoreError};

/// The version of the store's format. Increase it whenever older versions of Liftlock would misread
/// a changed record.
///
/// - In format 1, the rollout's main record also holds the reasons why workers were skipped. A
///   dozen reasons make that record too large to store.
/// - In format 2 and later, these reasons are stored outside the main record.
/// - In format 3 and later, old records can be missing, because the store prunes them.
pub const FORMAT: u32 = 3;

/// How many nodes of a plan are written in one batch.
const NODES_PER_BATCH: usize = 64;

const FORMAT_KEY: &str = "format";
const HISTORY_PREFIX: &str = "history/";
pub(super) const FENCE_KEY: &str = "fence";
const ACTED_ON_KEY: &str = "acted-on";
const RELEASES_KEY: &str = "releases";
const APPROVED_KEY: &str = "approved";

/// All records of the store.
#[derive(Debug, Clone, Default)]
pub struct Saved {
    /// The highest fencing token that the coordinator has granted or that an agent has reported.
    pub fence: FencingToken,
    /// The rollouts by number, counted from 1. The oldest are removed when there are too many.
    pub rollouts: BTreeMap<u64, Rollout>,
    /// The history records, keyed by sequence number. The numbers start at 1. The oldest records
    /// are removed when there are too many.
    pub history: BTreeMap<u64, HistoryRecord>,
    /// For each lease, the sequence numbers of its history records. The coordinator uses this index
    /// to look up a node's last lease whenever an agent connects.
    of_leases: BTreeMap<FencingToken, Vec<u64>>,
    /// The sequence numbers of the history records that are warnings. This is a set because pruning
    /// removes thousands of records at once, and must find each number fast.
    warnings: BTreeSet<u64>,
    /// The fencing tokens of earlier leases whose records were removed from the history.
    pub(super) granted: Granted,
    /// The limits for keeping old records. They are applied when a new rollout starts. Only tests
    /// change them.
    pub(super) kept: RetentionLimits,
    /// Join tokens by id.
    pub tokens: BTreeMap<String, TokenRecord>,
    /// Nodes whose agents have a certificate.
    pub enrolled: BTreeMap<NodeName, Enrolled>,
    /// The revocations, by agent or user. A revocation covers all certificates that the agent or
    /// user had at the time of the revocation.
    pub revocations: BTreeMap<Subject, Revocation>,
    /// The most recently handled `UpgradePlan` document from the watched folder (`liftlock serve
    /// --plans`). The document either started a rollout or needed no upgrade.
    pub acted_on: Option<ActedOn>,
    /// The `UpgradePlan` objects that the coordinator has handled, by uid. Each of them has started
    /// a rollout or needed no upgrade.
    pub objects: BTreeMap<String, ActedOnObject>,
    /// The newest proposal and its signatures. A proposal contains the plans and the terms that
    /// operators sign.
    pub approved: Option<Approved>,
    /// Which releases wait to be followed, and which were undone.
    pub releases: Releases,
    /// What the store holds, if memory is ahead of it.
    pub(super) stored: Option<Stored>,
}

/// An `UpgradePlan` document that the coordinator has handled. The coordinator has either started a
/// rollout for the document, or found that no upgrade was needed. The document comes from the
/// folder given to `liftlock serve --plans`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ActedOn {
    /// SHA-256 of the document's content, in lower-case hexadecimal.
    pub document: String,
}

/// An `UpgradePlan` object that the coordinator has handled. The coordinator has either started a
/// rollout for the object, or found that no upgrade was needed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ActedOnObject {
    /// The SHA-256 of the object's content, in lower-case hexadecimal. It is computed when the
    /// coordinator handles the object.
    pub document: String,
    /// The number of the rollout that was started for the `UpgradePlan` object. If the upgrade has
    /// several stops, this is the rollout of the first stop. `None` if no upgrade was needed.
    pub rollout: Option<u64>,
}

/// A node whose agent has a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Enrolled {
    /// The time at which the agent enrolled, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The version of the liftlock-agent package that the node's package manager is installing.
    /// This field is reset to `None` when the agent runs this version, or when the installation
    /// fails. Older versions of Liftlock ignore this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_agent: Option<String>,
    /// The node's role. `None` if the node's join token named no role, and the node's facts have
    /// not shown the role yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<NodeRole>,
    /// The agent's newest short-lived certificate. `None` if the agent has never received one.
    /// Older versions of the agent receive 30-day certificates instead of short-lived ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<Issued>,
}

/// A certificate that the coordinator has issued to an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Issued {
    /// SHA-256 of the certified public key, in lower-case hexadecimal.
    pub key_sha256: String,
    /// The time at which the certificate becomes valid, in seconds since the Unix epoch.
    pub from_s: i64,
    /// SHA-256 of the CA that has signed the certificate.
    pub signed_by: String,
    /// Whether the machine was a Node of the cluster when it got the certificate.
    #[serde(default)]
    pub was_member: bool,
}

impl Enrolled {
    /// The time at which the agent enrolled, in seconds since the Unix epoch.
    pub fn at_s(&self) -> i64 {
        i64::try_from(self.at_ms / 1000).unwrap_or(i64::MAX)
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Head {
    plan: PlanHead,
    intent: Intent,
    started_at_ms: u64,
    started_by: String,
    ended_at_ms: Option<u64>,
    #[serde(default)]
    answered: Option<String>,
    #[serde(default)]
    #[serde(rename = "leg")]
    path: PathHead,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    paused_after: Option<String>,
    #[serde(default, skip_serializing_if = "Conduct::is_default")]
    conduct: Conduct,
    /// The skipped workers, each with the reason for skipping it. Only stores of format 1 use this
    /// field.
    #[serde(default, skip_serializing)]
    quarantined: BTreeMap<NodeName, String>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    dismissed: BTreeSet<NodeName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    document: Option<String>,
    #[serde(default, skip_serializing_if = "Baseline::is_empty")]
    baseline: Baseline,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    despite_storage: BTreeSet<NodeName>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    drain_options: BTreeMap<NodeName, DrainOptions>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    api_servers_before: Option<KubernetesVersion>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    despite_quorum: BTreeSet<NodeName>,
}

#[derive(Serialize, Deserialize)]
struct NodeRecord {
    #[serde(flatten)]
    state: NodeState,
    /// The reason why the rollout has skipped the node; `None` if the node was not skipped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    quarantined: Option<String>,
    /// Describes the files that kubeadm will overwrite on this node, as they were when the rollout
    /// started.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    files: RewrittenFiles,
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PathHead {
    stop: u32,
    onward: Vec<StopHead>,
    next: Next,
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StopHead {
    id: PlanId,
    hash: String,
    from_version: KubernetesVersion,
    to_version: KubernetesVersion,
    nodes: usize,
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PlanHead {
    id: PlanId,
    hash: String,
    from_version: KubernetesVersion,
    to_version: KubernetesVersion,
    policy: Policy,
    nodes: usize,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pools: Vec<PlannedPool>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Fence {
    pub(super) highest: FencingToken,
}

#[derive(Serialize, Deserialize)]
struct Format {
    version: u32,
}

impl Saved {
    /// Reads all records of a store. If the store is empty, writes the current format version into
    /// it.
    pub fn load(store: &dyn Store) -> Result<Self, StoreError> {
        let mut entries = Entries(store.load()?);
        let format = match entries.take::<Format>(FORMAT_KEY)? {
            Some(Format { version }) if (1..=FORMAT).contains(&version) => Some(version),
            Some(Format { version: found }) => return Err(StoreError::Format { found, known: FORMAT }),
            None if entries.0.is_empty() => None,
            None => return Err(unreadable(FORMAT_KEY, &"the entry is missing")),
        };
        let mut saved = Self::default();
        if let Some(Fence { highest }) = entries.take(FENCE_KEY)? {
            saved.fence = highest;
        }
        saved.acted_on = entries.take(ACTED_ON_KEY)?;
        saved.approved = entries.take(APPROVED_KEY)?;
        saved.releases = entries.take(RELEASES_KEY)?.unwrap_or_default();
        saved.granted = entries.take(GRANTED_KEY)?.unwrap_or_default();
        // The history is most of the store. Taking it out keeps it from being in memory twice.
        for (key, value) in entries.0.extract_if(.., |key, _| key.starts_with(HISTORY_PREFIX)) {
            saved.remember(number(&key, key.trim_start_matches(HISTORY_PREFIX))?, parse(&key, &value)?);
        }
        for (key, value) in &entries.0 {
            let mut parts = key.split('/');
            let (family, name) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
            match (family, parts.next()) {
                ("token", None) => saved.tokens.extend([(name.to_owned(), parse(key, value)?)]),
                ("node", None) => {
                    let name = name.parse().map_err(|e| unreadable(key, &e))?;
                    saved.enrolled.extend([(name, parse(key, value)?)]);
                }
                ("revocation", None) => {
                    let revocation: Revocation = parse(key, value)?;
                    saved.revocations.insert(revocation.subject.clone(), revocation);
                }
                ("object", None) => saved.objects.extend([(name.to_owned(), parse(key, value)?)]),
                ("rollout", None) => {
                    saved.rollouts.extend([(number(key, name)?, entries.rollout(key, value)?)]);
                }
                ("rollout", Some("plan" | "node" | "onward" | "hook")) => {}
                _ => {
                    return Err(unreadable(
                        key,
                        &"this version of Liftlock does not know this kind of entry",
                    ));
                }
            }
        }
        if format != Some(FORMAT) {
            saved.migrate(store)?;
        }
        Ok(saved)
    }

    /// Rewrites records of an earlier format in the current format. The format number is written
    /// last, so an interrupted migration runs again.
    fn migrate(&self, store: &dyn Store) -> Result<(), StoreError> {
        for (number, rollout) in self.rollouts.iter().filter(|(_, rollout)| !rollout.quarantined.is_empty()) {
            let mut batch = Batch::default();
            for (index, (planned, _)) in rollout.nodes().enumerate() {
                if rollout.quarantined.contains_key(&planned.name) {
                    put_node(&mut batch, *number, rollout, index)?;
                }
            }
            batch.put(head_key(*number), &Head::of(rollout))?;
            store.commit(&batch)?;
        }
        let mut batch = Batch::default();
        batch.put(FORMAT_KEY.to_owned(), &Format { version: FORMAT })?;
        store.commit(&batch)
    }
}

/// Changes that are written to the store together.
#[derive(Debug, Clone, Default)]
pub struct Change {
    /// The new highest fencing token.
    pub fence: Option<FencingToken>,
    /// The new state of each changed rollout, keyed by the rollout's number.
    pub rollouts: BTreeMap<u64, Rollout>,
    /// The records to append to the history, in order.
    pub history: Vec<HistoryRecord>,
    /// The new states of join tokens, by id.
    pub tokens: BTreeMap<String, TokenRecord>,
    /// A node's name and its new enrolment record.
    pub enrolled: Option<(NodeName, Enrolled)>,
    /// New revocations. Each revokes all earlier certificates of one agent or user.
    pub revocations: Vec<Revocation>,
    /// Nodes that have left the cluster. The coordinator no longer expects their agents to connect.
    pub unenrolled: Vec<NodeName>,
    /// A new value for [`Saved::approved`]: new plans for operators to sign, or the same plans with
    /// changed signatures.
    pub approved: Option<Approved>,
    /// An `UpgradePlan` document to mark as handled in this commit. A handled document starts no
    /// further rollout.
    pub acted_on: Option<ActedOn>,
    /// The uid and record of an `UpgradePlan` object. This commit marks the object as handled, so
    /// it starts no further rollout.
    pub object: Option<(String, ActedOnObject)>,
    /// A new value for [`Saved::releases`].
    pub releases: Option<Releases>,
}

impl Saved {
    /// Stores a change durably, and then applies it to `self`. If the change cannot be stored, it
    /// is not applied. Even then, this call may already have pruned old records. Staged changes are
    /// stored first.
    pub fn commit(&mut self, store: &dyn Store, change: Change) -> Result<(), StoreError> {
        self.flush(store)?;
        let is_new = |number: &u64| !self.rollouts.contains_key(number);
        let new: Vec<_> = change.rollouts.iter().filter(|(number, _)| is_new(number)).collect();
        if !new.is_empty() {
            self.prune(store)?;
        }
        for (number, rollout) in new {
            for batch in plan_batches(*number, rollout)? {
                store.commit(&batch)?;
            }
        }
        store.commit(&self.batch(&change)?)?;
        self.apply(change);
        Ok(())
    }

    /// The newest rollout and its number.
    pub fn newest(&self) -> Option<(u64, &Rollout)> {
        self.rollouts.last_key_value().map(|(number, rollout)| (*number, rollout))
    }

    /// Returns the history records that belong to a lease, oldest first.
    pub fn history_of(&self, lease: FencingToken) -> impl DoubleEndedIterator<Item = &HistoryRecord> {
        let numbers = self.of_leases.get(&lease).into_iter().flatten();
        numbers.filter_map(|number| self.history.get(number))
    }

    /// The warnings in the history, oldest first.
    pub fn warnings(&self) -> impl DoubleEndedIterator<Item = &HistoryRecord> {
        self.warnings.iter().filter_map(|number| self.history.get(number))
    }

    /// Returns whether the store shows that the lease was granted, by this coordinator or by an
    /// earlier one.
    pub fn granted(&self, lease: FencingToken) -> bool {
        self.granted.contains(lease)
            || self.history_of(lease).any(|record| record.kind == HistoryKind::LeaseGranted)
    }

    pub(super) fn forget(&mut self, number: u64) {
        self.warnings.remove(&number);
        let lease = self.history.remove(&number).and_then(|record| record.token);
        if let Some(lease) = lease
            && let Some(numbers) = self.of_leases.get_mut(&lease)
        {
            numbers.retain(|kept| *kept != number);
            if numbers.is_empty() {
                self.of_leases.remove(&lease);
            }
        }
    }

    fn remember(&mut self, number: u64, record: HistoryRecord) {
        if let Some(lease) = record.token {
            self.of_leases.entry(lease).or_default().push(number);
        }
        if record.kind == HistoryKind::Warning {
            self.warnings.insert(number);
        }
        self.history.insert(number, record);
    }

    pub(super) fn next_sequence(&self) -> u64 {
        self.history.last_key_value().map_or(1, |(last, _)| last + 1)
    }

    fn batch(&self, change: &Change) -> Result<Batch, StoreError> {
        let mut batch = Batch::default();
        if let Some(highest) = change.fence {
            put_fence(&mut batch, highest)?;
        }
        for (number, rollout) in &change.rollouts {
            put_rollout(&mut batch, *number, self.rollouts.get(number), rollout)?;
        }
        for (sequence, record) in (self.next_sequence()..).zip(&change.history) {
            batch.put(history_key(sequence), record)?;
        }
        for (id, token) in &change.tokens {
            batch.put(format!("token/{id}"), token)?;
        }
        if let Some((node, enrolled)) = &change.enrolled {
            batch.put(format!("node/{node}"), enrolled)?;
        }
        for node in &change.unenrolled {
            batch.remove(format!("node/{node}"));
        }
        if let Some(approved) = &change.approved {
            batch.put(APPROVED_KEY.to_owned(), approved)?;
        }
        for revocation in &change.revocations {
            let Subject { kind, name } = &revocation.subject;
            batch.put(format!("revocation/{}:{name}", kind.name()), revocation)?;
        }
        if let Some(acted_on) = &change.acted_on {
            batch.put(ACTED_ON_KEY.to_owned(), acted_on)?;
        }
        if let Some(releases) = &change.releases {
            batch.put(RELEASES_KEY.to_owned(), releases)?;
        }
        if let Some((uid, object)) = &change.object {
            batch.put(format!("object/{uid}"), object)?;
        }
        Ok(batch)
    }

    pub(super) fn apply(&mut self, change: Change) {
        let first = self.next_sequence();
        self.fence = change.fence.unwrap_or(self.fence);
        self.rollouts.extend(change.rollouts);
        (first..).zip(change.history).for_each(|(number, record)| self.remember(number, record));
        self.tokens.extend(change.tokens);
        self.enrolled.extend(change.enrolled);
        for node in &change.unenrolled {
            self.enrolled.remove(node);
        }
        let revocations = change.revocations.into_iter();
        self.revocations.extend(revocations.map(|revocation| (revocation.subject.clone(), revocation)));
        self.approved = change.approved.or(self.approved.take());
        self.acted_on = change.acted_on.or(self.acted_on.take());
        self.objects.extend(change.object);
        if let Some(releases) = change.releases {
            self.releases = releases;
        }
    }
}

/// Adds the changed records of a rollout to `batch`. Leaves out the rollout's plan, which never
/// changes.
pub(super) fn put_rollout(
    batch: &mut Batch,
    number: u64,
    before: Option<&Rollout>,
    after: &Rollout,
) -> Result<(), StoreError> {
    let head = Head::of(after);
    if before.map(Head::of).as_ref() != Some(&head) {
        batch.put(head_key(number), &head)?;
    }
    let changed: Vec<usize> = match before {
        Some(before)
            if before.known_files == after.known_files && before.quarantined == after.quarantined =>
        {
            after.nodes.changed_since(&before.nodes).collect()
        }
        _ => (0..after.plan.nodes.len())
            .filter(|index| before.and_then(|before| node(before, *index)) != node(after, *index))
            .collect(),
    };
    for index in changed {
        put_node(batch, number, after, index)?;
    }
    if before.is_some_and(|before| before.hooks == after.hooks) {
        return Ok(());
    }
    for (moment, progress) in after.hooks.iter() {
        if before.and_then(|before| before.hooks.get(moment)) != Some(progress) {
            let moment = String::from(moment.clone());
            batch.put(format!("{}{moment}", hooks_key(&head_key(number))), progress)?;
        }
    }
    Ok(())
}

pub(super) fn put_fence(batch: &mut Batch, highest: FencingToken) -> Result<(), StoreError> {
    batch.put(FENCE_KEY.to_owned(), &Fence { highest })
}

/// The fields of a node's [`NodeRecord`].
fn node(rollout: &Rollout, index: usize) -> Option<(&NodeState, Option<&String>, Option<&RewrittenFiles>)> {
    let name = &rollout.plan.nodes.get(index)?.name;
    Some((rollout.nodes.get(index)?, rollout.quarantined.get(name), rollout.known_files.get(name)))
}

fn put_node(batch: &mut Batch, number: u64, rollout: &Rollout, index: usize) -> Result<(), StoreError> {
    let Some((state, quarantined, files)) = node(rollout, index) else { return Ok(()) };
    let files = files.cloned().unwrap_or_default();
    let record = NodeRecord { state: state.clone(), quarantined: quarantined.cloned(), files };
    batch.put(format!("{}/node/{index:05}", head_key(number)), &record)
}

/// Builds the batches that store a rollout's lists of nodes. There is one list for the current
/// plan, and one for each later stop. The lists never change. They take effect only when the
/// rollout's main record is stored.
fn plan_batches(number: u64, rollout: &Rollout) -> Result<Vec<Batch>, StoreError> {
    let head = head_key(number);
    let mut batches = parts(&format!("{head}/plan"), &rollout.plan.nodes)?;
    for (position, stop) in rollout.path.onward.iter().enumerate() {
        batches.extend(parts(&later_stop_key(&head, position), &stop.nodes)?);
    }
    Ok(batches)
}

fn parts<T: Serialize>(key: &str, parts: &[T]) -> Result<Vec<Batch>, StoreError> {
    let keyed: Vec<(usize, &T)> = parts.iter().enumerate().collect();
    keyed
        .chunks(NODES_PER_BATCH)
        .map(|chunk| {
            let mut batch = Batch::default();
            for (index, part) in chunk {
                batch.put(format!("{key}/{index:05}"), part)?;
            }
            Ok(batch)
        })
        .collect()
}

impl Head {
    fn of(rollout: &Rollout) -> Self {
        let Plan { id, hash, from_version, to_version, nodes, policy, pools } = &**rollout.plan;
        Self {
            plan: PlanHead {
                id: id.clone(),
                hash: hash.clone(),
                from_version: *from_version,
                to_version: *to_version,
                policy: policy.clone(),
                nodes: nodes.len(),
                pools: pools.clone(),
            },
            intent: rollout.intent,
            started_at_ms: rollout.started_at_ms,
            started_by: rollout.started_by.clone(),
            ended_at_ms: rollout.ended_at_ms,
            answered: rollout.answered.clone(),
            path: PathHead::of(&rollout.path),
            paused_after: rollout.paused_after.clone(),
            conduct: rollout.conduct.clone(),
            quarantined: BTreeMap::new(),
            dismissed: rollout.dismissed.clone(),
            document: rollout.document.clone(),
            baseline: rollout.baseline.clone(),
            despite_storage: rollout.despite_storage.clone(),
            drain_options: rollout.drain_options.clone(),
            api_servers_before: rollout.api_servers_before,
            despite_quorum: rollout.despite_quorum.clone(),
        }
    }
}

impl Default for PathHead {
    fn default() -> Self {
        Self::of(&PathProgress::default())
    }
}

impl PathHead {
    fn of(path: &PathProgress) -> Self {
        let head = |stop: &Stop| StopHead {
            id: stop.id.clone(),
            hash: stop.hash.clone(),
            from_version: stop.from_version,
            to_version: stop.to_version,
            nodes: stop.nodes.len(),
        };
        Self { stop: path.stop, onward: path.onward.iter().map(head).collect(), next: path.next.clone() }
    }
}

struct Entries(BTreeMap<String, Vec<u8>>);

impl Entries {
    fn take<T: DeserializeOwned>(&mut self, key: &str) -> Result<Option<T>, StoreError> {
        self.0.remove(key).map(|value| parse(key, &value)).transpose()
    }

    fn rollout(&self, key: &str, value: &[u8]) -> Result<Rollout, StoreError> {
        let head: Head = parse(key, value)?;
        let records: Vec<NodeRecord> = self.parts(&format!("{key}/node"), head.plan.nodes)?;
        let planned: Vec<PlannedNode> = self.parts(&format!("{key}/plan"), head.plan.nodes)?;
        let mut quarantined = head.quarantined;
        let mut known_files = BTreeMap::new();
        let mut nodes = Vec::with_capacity(records.len());
        for (record, planned) in records.into_iter().zip(&planned) {
            nodes.push(record.state);
            quarantined.extend(record.quarantined.map(|why| (planned.name.clone(), why)));
            if !record.files.is_empty() {
                known_files.insert(planned.name.clone(), record.files);
            }
        }
        let PlanHead { id, hash, from_version, to_version, policy, pools, .. } = head.plan;
        Ok(Rollout {
            plan: Arc::new(Plan { id, hash, from_version, to_version, nodes: planned, policy, pools }.into()),
            intent: head.intent,
            nodes: nodes.into(),
            started_at_ms: head.started_at_ms,
            started_by: head.started_by,
            ended_at_ms: head.ended_at_ms,
            answered: head.answered,
            path: self.path(key, head.path)?,
            paused_after: head.paused_after,
            conduct: head.conduct,
            quarantined,
            dismissed: head.dismissed,
            hooks: self.hooks(key)?.into(),
            document: head.document,
            baseline: head.baseline,
            despite_storage: head.despite_storage,
            drain_options: head.drain_options,
            api_servers_before: head.api_servers_before,
            despite_quorum: head.despite_quorum,
            known_files: Arc::new(known_files),
        })
    }

    fn hooks(&self, key: &str) -> Result<BTreeMap<Moment, Progress>, StoreError> {
        let prefix = hooks_key(key);
        let of_rollout = self.0.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
        let hooks = of_rollout.map(|(key, value)| {
            let moment = key.strip_prefix(&prefix).unwrap_or_default();
            Ok((moment.parse().map_err(|e| unreadable(key, &e))?, parse(key, value)?))
        });
        hooks.collect()
    }

    fn path(&self, key: &str, head: PathHead) -> Result<PathProgress, StoreError> {
        let stop = |(position, stop): (usize, StopHead)| {
            let StopHead { id, hash, from_version, to_version, nodes } = stop;
            let nodes: Vec<NodeSummary> = self.parts(&later_stop_key(key, position), nodes)?;
            Ok(Stop { id, hash, from_version, to_version, nodes: nodes.into() })
        };
        let onward = head.onward.into_iter().enumerate().map(stop).collect::<Result<_, StoreError>>()?;
        Ok(PathProgress { stop: head.stop, onward, next: head.next })
    }

    fn parts<T: DeserializeOwned>(&self, key: &str, count: usize) -> Result<Vec<T>, StoreError> {
        let part = |index| {
            let key = format!("{key}/{index:05}");
            let value = self.0.get(&key).ok_or_else(|| unreadable(&key, &"the entry is missing"))?;
            parse(&key, value)
        };
        (0..count).map(part).collect()
    }
}

/// Returns the key prefix for the planned nodes of a later stop. `position` is 0 for the next stop,
/// 1 for the stop after that, and so on.
fn later_stop_key(head: &str, position: usize) -> String {
    format!("{head}/onward/{position:02}")
}

/// Returns the prefix of the keys that store the progress of a rollout's hooks. The rest of each
/// key names the point in the rollout at which the hooks are called, such as `before-plan`.
fn hooks_key(head: &str) -> String {
    format!("{head}/hook/")
}

/// All keys under which a rollout is stored.
pub(super) fn keys_of(number: u64, rollout: &Rollout) -> Result<Vec<String>, StoreError> {
    let mut batches = plan_batches(number, rollout)?;
    let mut states = Batch::default();
    put_rollout(&mut states, number, None, rollout)?;
    batches.push(states);
    Ok(batches.iter().flat_map(Batch::writes).map(|(key, _)| key.to_owned()).collect())
}

pub(super) fn history_key(sequence: u64) -> String {
    format!("{HISTORY_PREFIX}{sequence:020}")
}

fn head_key(number: u64) -> String {
    format!("rollout/{number:010}")
}

fn number(key: &str, text: &str) -> Result<u64, StoreError> {
    text.parse().map_err(|e| unreadable(key, &e))
}

fn parse<T: DeserializeOwned>(key: &str, value: &[u8]) -> Result<T, StoreError> {
    serde_json::from_slice(value).map_err(|e| unreadable(key, &e))
}

fn unreadable(key: &str, why: &dyn Display) -> StoreError {
    StoreError::Unreadable { key: key.to_owned(), why: why.to_string() }
}

#[cfg(test)]
pub(super) mod tests {
    use liftlock_core::cluster::edits::RewrittenFile;
    use liftlock_core::plan::sequence;
    use liftlock_core::rollout::{Event, Lease};
    use liftlock_identity::subject::Role as Kind;
    use liftlock_proto::plan::Role;
    use liftlock_testing::{plan, planned};

    use super::*;
    use crate::SledStore;
    use crate::memory::MemoryStore;

    pub(crate) fn rollout(nodes: u32) -> Rollout {
        let version = KubernetesVersion::new(1, 31, 2);
        let steps = sequence::under_lease(Role::ControlPlane, version, &Policy::default(), None);
        let node = |number| PlannedNode {
            prepare: sequence::prepare(Role::ControlPlane, version),
            ..planned(&format!("node-{number:04}.cluster.example"), Role::ControlPlane, steps.clone())
        };
        Rollout::start(plan((0..nodes).map(node).collect()), "alice".to_owned(), 1)
    }

    fn everything() -> Change {
        let subject = Subject { kind: Kind::Operator, name: "bob".to_owned() };
        let (token, kept) = TokenRecord::new([7; 36], "0".repeat(64), subject.clone(), 99);
        let record = HistoryRecord {
            at_ms: 1,
            kind: HistoryKind::PlanApplied,
            plan: None,
            node: Some("cp1".parse().unwrap()),
            token: Some(FencingToken(3)),
            operator: Some("alice".to_owned()),
            text: "for people".to_owned(),
        };
        Change {
            fence: Some(FencingToken(3)),
            rollouts: [(1, rollout(3))].into(),
            history: vec![record.clone(), record],
            tokens: [(token.id, kept)].into(),
            enrolled: Some((
                "cp1".parse().unwrap(),
                Enrolled { at_ms: 5, next_agent: Some("0.2.0-1".to_owned()), ..Enrolled::default() },
            )),
            revocations: vec![Revocation { subject, up_to_s: 6 }],
            unenrolled: Vec::new(),
            approved: None,
            releases: None,
            acted_on: Some(ActedOn { document: "0".repeat(64) }),
            object: Some((
                "5f4d3c2b-0000-4000-8000-000000000001".to_owned(),
                ActedOnObject { document: "1".repeat(64), rollout: Some(1) },
            )),
        }
    }

    /// Returns a change that only sets the state of rollout 1.
    fn only(rollout: &Rollout) -> Change {
        Change { rollouts: [(1, rollout.clone())].into(), ..Change::default() }
    }

    fn keys(batch: &Batch) -> Vec<&str> {
        batch.writes().map(|(key, _)| key).collect()
    }

    /// Rollout 1 after its second node has been prepared.
    fn prepared(saved: &Saved) -> Rollout {
        let node = "node-0001.cluster.example".parse().unwrap();
        saved.rollouts[&1].after(&Event::PrepareReported { node, failure: None }).unwrap()
    }

    /// A store on disk. Tests close and reopen it to load its records.
    struct Disk {
        folder: tempfile::TempDir,
        store: SledStore,
        saved: Saved,
    }

    impl Disk {
        /// Creates a store that contains this rollout.
        fn with(rollout: &Rollout) -> Self {
            let folder = tempfile::tempdir().unwrap();
            let store = SledStore::open(folder.path()).unwrap();
            let saved = Saved::load(&store).unwrap();
            let mut disk = Self { folder, store, saved };
            disk.commit(rollout);
            disk
        }

        fn commit(&mut self, rollout: &Rollout) {
            self.saved.commit(&self.store, only(rollout)).unwrap();
        }

        /// Returns the rollout that a restarted coordinator would load from this store.
        fn loaded(self) -> Rollout {
            drop(self.store);
            let store = SledStore::open(self.folder.path()).unwrap();
            Saved::load(&store).unwrap().rollouts.remove(&1).unwrap()
        }
    }

    #[test]
    fn committed_changes_can_be_loaded_from_the_store() {
        let store = Arc::new(MemoryStore::default());
        let mut saved = Saved::load(&store).unwrap();
        saved.commit(&store, everything()).unwrap();
        assert_eq!((saved.fence, saved.history.len(), saved.rollouts.len()), (FencingToken(3), 2, 1));
        let loaded = || format!("{:?}", Saved::load(&store).unwrap());
        assert_eq!(format!("{saved:?}"), loaded());

        let change = Change { rollouts: [(1, prepared(&saved))].into(), ..everything() };
        saved.commit(&store, change).unwrap();
        assert_eq!(saved.history.len(), 4);
        assert_eq!(format!("{saved:?}"), loaded());
    }

    #[test]
    fn updating_a_rollout_does_not_rewrite_its_stored_plans() {
        let first = rollout(300);
        let path = PathProgress::first(&vec![Plan::clone(&first.plan); 17]);
        let first = first.with_path(path);
        let mut disk = Disk::with(&first);
        let mut halted = first.clone();
        halted.path.next = Next::Halted { reason: "é\n\"".repeat(300) };
        halted.answered = Some("a failure".to_owned());
        halted.quarantined = [(first.plan.nodes[7].name.clone(), "a budget".to_owned())].into();
        halted.dismissed = ["w2".parse().unwrap()].into();
        halted.document = Some("autumn".to_owned());
        let batch = disk.saved.batch(&only(&halted)).unwrap();
        assert_eq!(keys(&batch), ["rollout/0000000001", "rollout/0000000001/node/00007"]);
        disk.commit(&halted);
        assert_eq!(disk.loaded(), halted);
    }

    #[test]
    fn only_one_record_is_written_when_a_node_makes_progress() {
        let store = Arc::new(MemoryStore::default());
        let mut saved = Saved::load(&store).unwrap();
        saved.commit(&store, only(&rollout(3))).unwrap();
        let batch = saved.batch(&only(&prepared(&saved))).unwrap();
        assert_eq!(keys(&batch), ["rollout/0000000001/node/00001"]);
    }

    #[test]
    fn store_remembers_which_files_kubeadm_overwrites_on_each_node() {
        let file = RewrittenFile { sha256: "0".repeat(64), lost: ["maxPods=250".to_owned()].into() };
        let files = RewrittenFiles::from([("/var/lib/kubelet/config.yaml".to_owned(), file)]);
        let started = rollout(3);
        let node = started.plan.nodes[1].name.clone();
        let known_files = Arc::new([(node.clone(), files)].into());
        let started = Rollout { known_files, ..started };
        let disk = Disk::with(&started);
        assert_eq!(disk.saved.rollouts[&1], started);
        let accepted = started.after(&Event::LossAccepted { node }).unwrap();
        let batch = disk.saved.batch(&only(&accepted)).unwrap();
        assert_eq!(keys(&batch), ["rollout/0000000001/node/00001"]);
        assert_eq!(disk.loaded(), started);
    }

    #[test]
    fn incompletely_stored_rollout_is_ignored() {
        let store = Arc::new(MemoryStore::default());
        let mut saved = Saved::load(&store).unwrap();
        for batch in plan_batches(1, &rollout(200)).unwrap() {
            store.commit(&batch).unwrap();
        }
        assert!(Saved::load(&store).unwrap().rollouts.is_empty());
        saved.commit(&store, only(&rollout(2))).unwrap();
        assert_eq!(Saved::load(&store).unwrap().rollouts[&1], rollout(2));
    }

    #[test]
    fn store_fails_to_load_if_it_has_an_unknown_format_or_an_invalid_record() {
        let with = |key: &str, value: &serde_json::Value| {
            let store = Arc::new(MemoryStore::default());
            Saved::load(&store).unwrap();
            let mut batch = Batch::default();
            batch.put(key.to_owned(), value).unwrap();
            store.commit(&batch).unwrap();
            Saved::load(&store).unwrap_err().to_string()
        };
        assert!(
            with("format", &serde_json::json!({"version": FORMAT + 1})).contains("Install the newer version")
        );
        assert!(with("surprise/1", &serde_json::json!({})).contains("surprise/1"));
        assert!(with("fence", &serde_json::json!({"highest": "three"})).contains("fence"));
        let head = serde_json::to_value(Head::of(&rollout(1))).unwrap();
        assert!(with("rollout/0000000001", &head).contains("rollout/0000000001/node/00000"));
    }

    #[test]
    fn migration_from_format_1_keeps_the_reasons_for_skipping_workers() {
        let store = Arc::new(MemoryStore::default());
        let mut saved = Saved::load(&store).unwrap();
        let mut rollout = rollout(3);
        saved.commit(&store, only(&rollout)).unwrap();
        let passed_over = [0, 2].map(|index| rollout.plan.nodes[index].name.clone());
        rollout.quarantined = passed_over.map(|name| (name, "a budget".to_owned())).into();
        let mut head = serde_json::to_value(Head::of(&rollout)).unwrap();
        head["quarantined"] = serde_json::to_value(&rollout.quarantined).unwrap();
        let mut earlier = Batch::default();
        earlier.put("format".to_owned(), &Format { version: 1 }).unwrap();
        earlier.put("rollout/0000000001".to_owned(), &head).unwrap();
        store.commit(&earlier).unwrap();

        for _ in 0..2 {
            assert_eq!(Saved::load(&store).unwrap().rollouts[&1], rollout);
        }
        let text = |key: &str| String::from_utf8(store.load().unwrap()[key].clone()).unwrap();
        assert_eq!(text("format"), format!(r#"{{"version":{FORMAT}}}"#));
        assert!(!text("rollout/0000000001").contains("a budget"));
        assert!(text("rollout/0000000001/node/00002").contains("a budget"));
    }

    #[test]
    fn rollout_with_100_skipped_workers_can_be_stored() {
        let mut rollout = rollout(100);
        let mut disk = Disk::with(&rollout);
        for planned in rollout.plan.nodes.clone() {
            rollout.quarantined.insert(planned.name, "a budget ".repeat(55));
            disk.commit(&rollout);
        }
        assert_eq!(disk.loaded(), rollout);
    }

    // Invariant: SIZE-1, SIZE-3
    /// One commit can change the state of every node, for example when an operator rolls back the
    /// whole rollout.
    #[test]
    fn one_store_transaction_can_update_the_state_of_5000_nodes() {
        let mut rollout = rollout(5000);
        let mut disk = Disk::with(&rollout);
        let lease = Lease { token: FencingToken(7), granted_at_ms: 1_700_000_000_000 };
        let progress = liftlock_core::rollout::Progress { index: 12, attempt: 1 };
        rollout.nodes = rollout.nodes.iter().map(|_| NodeState::ToRollBack { lease, progress }).collect();
        rollout.answered = Some("\"é\"\n".repeat(1000));
        rollout.dismissed = rollout.plan.nodes.iter().map(|planned| planned.name.clone()).take(500).collect();
        disk.commit(&rollout);
        assert!(disk.loaded() == rollout, "the loaded rollout differs");
    }

    #[test]
    fn rollout_of_500_nodes_is_stored_completely() {
        let mut rollout = rollout(500);
        let mut disk = Disk::with(&rollout);
        for first in (0..500).step_by(50) {
            let failure = "é\n\"".repeat(500);
            for position in first..first + 50 {
                *rollout.nodes.get_mut(position).unwrap() =
                    NodeState::Unprepared { failure: failure.clone() };
            }
            disk.commit(&rollout);
        }
        assert_eq!(disk.loaded(), rollout);
    }
}
