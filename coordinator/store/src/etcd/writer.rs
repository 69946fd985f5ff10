//! The leader's access to etcd: each write happens at most once, as a whole, and only while the
//! writer leads.
//!
//! A member that does not answer may still run a transaction, even much later. So each transaction
//! has two conditions: the leader's key exists, and no transaction has followed the previous one.
//! That makes it safe to send the transaction again to another member.
//!
//! A write that needs several transactions is first stored under `staged/`. The key `decided` then
//! makes it count. The next leader completes a decided write, and discards any other.

use std::sync::Arc;
use std::time::Duration;

use liftlock_proto::etcd_store::compare::{Revision, Target};
use liftlock_proto::etcd_store::{Compare, KeyValue, RequestOp, TxnRequest, TxnResponse};
use prost::Message as _;

use super::client::PATIENT;
use super::election::now;
use super::operations::{Keys, found, portions, put, transaction};
use super::{Candidate, EtcdError, Standing};

const LAST_WRITE: &str = "last-write";
const STAGED: &str = "staged/";
const DECIDED: &str = "decided";

/// How long a transaction is sent again. This matters only if etcd renews the leader's lease, but
/// answers nothing larger.
const GIVE_UP: Duration = Duration::from_secs(30);

/// Reads and writes for the leader. After a failed write, it must not write again.
pub(super) struct Writer {
    leader: Arc<Candidate>,
    /// etcd's revision of the last transaction.
    revision: i64,
}

impl Writer {
    /// Starts to write, and completes or discards the unfinished write of an earlier leader.
    pub(super) fn take_over(leader: Arc<Candidate>) -> Result<Self, EtcdError> {
        let mut writer = Self { leader, revision: 0 };
        let last = writer.read(Keys::one(writer.key(LAST_WRITE)))?.pop();
        writer.revision = last.map_or(0, |last| last.mod_revision);
        let is_decided = !writer.read(Keys::one(writer.key(DECIDED)))?.is_empty();
        let staged = if is_decided { writer.read(writer.staged())? } else { Vec::new() };
        let portions = staged.into_iter().map(|KeyValue { key, value, .. }| {
            let damaged = |_| EtcdError::Damaged(key.escape_ascii().to_string());
            TxnRequest::decode(value.as_slice()).map(|portion| portion.success).map_err(damaged)
        });
        writer.complete(portions.collect::<Result<_, _>>()?)?;
        Ok(writer)
    }

    /// Reads any number of keys, sorted. The pages fit together, because only the leader writes.
    pub(super) fn read(&self, mut keys: Keys) -> Result<Vec<KeyValue>, EtcdError> {
        let mut entries = Vec::new();
        loop {
            let page = found(self.as_leader(keys.clone().get())?);
            entries.extend(page.kvs);
            match entries.last() {
                Some(last) if page.more => keys.first = [last.key.as_slice(), b"\0"].concat(),
                _ => return Ok(entries),
            }
        }
    }

    /// Whether etcd takes a write. This may be asked after a failed write.
    pub(super) fn can_write(&self) -> bool {
        self.as_leader(put(self.key("probe"), "")).is_ok()
    }

    /// Runs any number of operations atomically. No two of them may change the same key.
    pub(super) fn write(&mut self, operations: Vec<RequestOp>) -> Result<(), EtcdError> {
        let mut parts = portions(operations);
        if parts.len() <= 1 {
            return self.once(parts.pop().unwrap_or_default());
        }
        let staged = parts.iter().enumerate().map(|(number, part)| {
            put(self.key(&format!("{STAGED}{number:08}")), transaction(part.clone()).encode_to_vec())
        });
        for portion in portions(staged.chain([put(self.key(DECIDED), "")])) {
            self.once(portion)?;
        }
        self.complete(parts)
    }

    /// Runs the portions of a decided write. Running them twice is harmless.
    fn complete(&mut self, portions: Vec<Vec<RequestOp>>) -> Result<(), EtcdError> {
        portions.into_iter().try_for_each(|portion| self.once(portion))?;
        self.once(vec![self.staged().delete(), Keys::one(self.key(DECIDED)).delete()])
    }

    fn once(&mut self, mut success: Vec<RequestOp>) -> Result<(), EtcdError> {
        let (key, name) = (self.key(LAST_WRITE), format!("{:x} after {}", self.leader.id(), self.revision));
        success.push(put(key.as_str(), name.as_str()));
        let failure = vec![Keys::one(key.as_str()).get()];
        let revision = Some(Revision::Modified(self.revision));
        let is_next = Compare { target: Target::Mod.into(), key: key.into(), revision };
        let response =
            self.send(&TxnRequest { compare: vec![self.leader.has_its_key(), is_next], success, failure })?;
        self.revision = if response.succeeded {
            response.header.unwrap_or_default().revision
        } else {
            let earlier_attempt = found(response).kvs.pop().filter(|last| last.value == name.as_bytes());
            earlier_attempt.ok_or_else(|| self.deposed())?.mod_revision
        };
        Ok(())
    }

    /// Runs an operation that may run more than once.
    fn as_leader(&self, operation: RequestOp) -> Result<TxnResponse, EtcdError> {
        let compare = vec![self.leader.has_its_key()];
        let response = self.send(&TxnRequest { compare, ..transaction(vec![operation]) })?;
        if response.succeeded { Ok(response) } else { Err(self.deposed()) }
    }

    fn send(&self, txn: &TxnRequest) -> Result<TxnResponse, EtcdError> {
        let end = now() + GIVE_UP;
        while self.leader.standing() == Standing::Leads {
            match self.leader.etcd().txn(PATIENT, txn) {
                // No member answers while etcd elects a leader of its own.
                Err(EtcdError::Unreachable(_)) if now() < end => {}
                answer => return answer,
            }
        }
        Err(EtcdError::Deposed)
    }

    fn deposed(&self) -> EtcdError {
        self.leader.resign();
        EtcdError::Deposed
    }

    fn staged(&self) -> Keys {
        Keys::starting_with(&self.key(STAGED))
    }

    fn key(&self, name: &str) -> String {
        self.leader.etcd().key(name)
    }
}
