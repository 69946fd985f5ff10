//! Finds the lease that this node was working on. Starts a new lease or continues an earlier one.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use camino::Utf8PathBuf;
use liftlock_agent_host::disk::Disk;
use liftlock_agent_host::idle::Idle;
use liftlock_proto::name::{FencingToken, NodeName, PlanId};
use liftlock_proto::plan::Purpose;
use liftlock_proto::step::Step;

use crate::journal::{self, Header, Journal, JournalContents, JournalError};
use crate::transition::{End, Event, StepState};

const OPEN: &str = ".journal";
const CLOSED: &str = ".ended";

/// Pruning always keeps this many of the newest journals, so that operators can see what was done.
/// Only journals of ended leases count towards this number.
const NEWEST_KEPT: usize = 16;

/// The folder with this node's journals. Each journal is named `<plan>-<token>.journal`. Its
/// extension changes to `.ended` once the agent and the coordinator both know that the lease has
/// ended.
#[derive(Clone)]
pub struct Journals {
    disk: Arc<dyn Disk>,
    folder: Utf8PathBuf,
    node: NodeName,
}

/// The action that the agent must take for a lease that the coordinator has granted.
pub enum LeaseAction {
    /// Run the steps of the lease, starting where the journal ends.
    Run(Box<Journal>),
    /// The lease has already ended on this node, but the coordinator has not recorded the end yet.
    /// The agent must report the end again.
    Ended(End),
}

/// The parts of a journal's file name.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    plan: PlanId,
    token: FencingToken,
    open: bool,
}

impl Entry {
    fn parse(name: &str) -> Option<Self> {
        let (stem, open) = match (name.strip_suffix(OPEN), name.strip_suffix(CLOSED)) {
            (Some(stem), _) => (stem, true),
            (_, Some(stem)) => (stem, false),
            _ => return None,
        };
        let (plan, token) = stem.rsplit_once('-')?;
        Some(Self { plan: plan.parse().ok()?, token: FencingToken(token.parse().ok()?), open })
    }

    fn name(&self) -> String {
        format!("{}-{}{}", self.plan, self.token, if self.open { OPEN } else { CLOSED })
    }
}

/// Parses the file name of a journal. Returns the lease's fencing token, and a flag that is true if
/// the name ends in `.ended`. Returns `None` if the file is not a journal.
pub fn lease_of(name: &str) -> Option<(FencingToken, bool)> {
    Entry::parse(name).map(|entry| (entry.token, !entry.open))
}

/// The plan of the newest lease among these file names of journals. No other plan can be rolled back.
pub fn last_plan(names: &[String]) -> Option<PlanId> {
    names.iter().filter_map(|name| Entry::parse(name)).max_by_key(|entry| entry.token).map(|entry| entry.plan)
}

impl Journals {
    /// Opens the folder of the journals. Creates it if it is missing.
    pub fn new(disk: Arc<dyn Disk>, folder: Utf8PathBuf, node: NodeName) -> Result<Self, JournalError> {
        let failed =
            |source| JournalError::Io { doing: "create the journal folder", path: folder.clone(), source };
        disk.create_folder(&folder).map_err(failed)?;
        Ok(Self { disk, folder, node })
    }

    /// Opens the journal of the lease that this node is working on, if any.
    pub fn held(&self) -> Result<Option<Journal>, JournalError> {
        let newest = self.entries()?.into_iter().filter(|entry| entry.open).max_by_key(|entry| entry.token);
        newest.map(|entry| self.open(&entry)).transpose()
    }

    /// The newest lease that has a journal, if any. Damaged journals count too.
    pub fn newest(&self) -> Result<Option<FencingToken>, JournalError> {
        Ok(self.entries()?.into_iter().map(|entry| entry.token).max())
    }

    /// Whether this node has a journal of this plan. Damaged journals count too.
    pub fn has_any_of(&self, plan: &PlanId) -> Result<bool, JournalError> {
        Ok(self.entries()?.iter().any(|entry| entry.plan == *plan))
    }

    /// Whether this node has a journal of this lease.
    pub fn has(&self, plan: &PlanId, token: FencingToken) -> Result<bool, JournalError> {
        Ok(self.entries()?.iter().any(|entry| entry.plan == *plan && entry.token == token))
    }

    /// Whether any of this node's leases for `plan` included the step `kubeadm-join`.
    pub fn joined_under(&self, plan: &PlanId) -> Result<bool, JournalError> {
        for entry in self.entries()?.iter().filter(|entry| entry.plan == *plan) {
            if self.read(entry)?.header.steps.iter().any(|step| matches!(step, Step::KubeadmJoin { .. })) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Starts or continues a lease. Call this only after the agent has accepted and stored the
    /// lease's fencing token.
    pub fn begin(&self, lease: Header) -> Result<LeaseAction, JournalError> {
        let entries = self.entries()?;
        let token = lease.token;
        let same = entries.iter().find(|entry| entry.plan == lease.plan && entry.token == token);
        let action = match same {
            Some(entry) => self.resume(entry, &lease)?,
            None => LeaseAction::Run(Box::new(self.create(lease, &entries)?)),
        };
        // Close the journals of older leases only after the new lease's journal exists. If the
        // power fails earlier, the older journals are still open and show which work was started.
        for passed in entries.iter().filter(|entry| entry.open && entry.token < token) {
            self.mark_ended(passed)?;
        }
        Ok(action)
    }

    /// Reads the header and all events of an open journal. The events are returned oldest first,
    /// each with its time in milliseconds since the Unix epoch. It is safe to call this function
    /// while the engine writes to the journal.
    pub fn records(
        &self,
        plan: &PlanId,
        token: FencingToken,
    ) -> Result<(Header, Vec<(u64, Event)>), JournalError> {
        let entry = Entry { plan: plan.clone(), token, open: true };
        journal::records(self.disk.as_ref(), &self.path(&entry))
    }

    /// Closes the journal of a lease by renaming it from `.journal` to `.ended`. Call this after
    /// both the agent and the coordinator know that the lease has ended. A damaged journal keeps
    /// its name, because the error message about the damage names this path.
    pub fn close(&self, plan: &PlanId, token: FencingToken) -> Result<(), JournalError> {
        let open = |entry: &&Entry| entry.open && entry.plan == *plan && entry.token == token;
        let entries = self.entries()?;
        let Some(entry) = entries.iter().find(open) else { return Ok(()) };
        match self.read(entry) {
            Err(JournalError::Damaged { .. }) => Ok(()),
            _ => self.mark_ended(entry),
        }
    }

    /// Removes the journals of ended leases, except the `NEWEST_KEPT` newest. Returns the removed
    /// paths.
    ///
    /// A plan keeps all its journals in two cases:
    ///
    /// - The plan is in `needed`, because it can still be rolled back.
    /// - One of the plan's journals is still open. The plan's next lease needs the rollback data
    ///   that earlier steps saved in the plan's journals.
    pub fn prune(&self, _: &Idle, needed: &BTreeSet<PlanId>) -> Result<Vec<Utf8PathBuf>, JournalError> {
        let (open, mut over): (Vec<Entry>, Vec<Entry>) =
            self.entries()?.into_iter().partition(|entry| entry.open);
        over.sort_by_key(|entry| Reverse(entry.token));
        let is_needed =
            |entry: &Entry| needed.contains(&entry.plan) || open.iter().any(|open| open.plan == entry.plan);
        let surplus = over.iter().skip(NEWEST_KEPT).filter(|entry| !is_needed(entry));
        let mut removed = Vec::new();
        for path in surplus.map(|entry| self.path(entry)) {
            let failed =
                |source| JournalError::Io { doing: "remove the journal", path: path.clone(), source };
            self.disk.remove(&path).map_err(failed)?;
            tracing::info!(%path, "removed an old journal that is no longer needed");
            removed.push(path);
        }
        Ok(removed)
    }

    fn create(&self, mut lease: Header, entries: &[Entry]) -> Result<Journal, JournalError> {
        // An older lease of this plan may have left the node half changed. So the new lease reuses
        // the record of the node's original state from that older lease.
        let earlier = entries.iter().filter(|entry| entry.plan == lease.plan && entry.token < lease.token);
        let newest = earlier.max_by_key(|entry| entry.token).map(|entry| self.read(entry)).transpose()?;
        if lease.purpose == Purpose::RollBack && newest.as_ref().is_none_or(lacks_first_lease) {
            return Err(JournalError::NothingKnown { plan: lease.plan, folder: self.folder.clone() });
        }
        let last = entries.iter().max_by_key(|entry| entry.token);
        if let Some(last) = last.filter(|last| lease.purpose == Purpose::RollBack && last.plan != lease.plan)
        {
            return Err(JournalError::Overtaken { plan: lease.plan, later: last.plan.clone() });
        }
        if let Some(newest) = newest {
            lease.inherited = newest.state.captured().clone();
        }
        let entry = Entry { plan: lease.plan.clone(), token: lease.token, open: true };
        Journal::create(self.disk.as_ref(), self.path(&entry), lease)
    }

    fn resume(&self, entry: &Entry, granted: &Header) -> Result<LeaseAction, JournalError> {
        let JournalContents { header, state, .. } = self.read(entry)?;
        if !header.same_lease(granted) {
            return Err(self.foreign(
                entry,
                "the journal and the coordinator list different steps for the same lease. Hint: To get a \
                 new lease, run `liftlock retry` for this node",
            ));
        }
        match (state.end(), entry.open) {
            (Some(end), _) => Ok(LeaseAction::Ended(end.clone())),
            (None, true) => self.open(entry).map(Box::new).map(LeaseAction::Run),
            (None, false) => Err(self.foreign(
                entry,
                "the journal belongs to a lease that the coordinator revoked before all steps were done. \
                 Hint: To get a new lease, run `liftlock retry` for this node",
            )),
        }
    }

    fn open(&self, entry: &Entry) -> Result<Journal, JournalError> {
        let journal = Journal::open(self.disk.as_ref(), self.path(entry))?;
        self.check_ownership(entry, journal.header())?;
        Ok(journal)
    }

    fn read(&self, entry: &Entry) -> Result<JournalContents, JournalError> {
        let reading = journal::read(self.disk.as_ref(), &self.path(entry))?;
        self.check_ownership(entry, &reading.header)?;
        Ok(reading)
    }

    fn check_ownership(&self, entry: &Entry, header: &Header) -> Result<(), JournalError> {
        if header.node != self.node {
            let why = format!(
                "the journal was written on node {0}, but this is node {1}. Hint: Move the journals of {0} \
                 to another folder and restart liftlock-agent",
                header.node, self.node
            );
            return Err(self.foreign(entry, why));
        }
        if (&header.plan, header.token) != (&entry.plan, entry.token) {
            return Err(self.foreign(
                entry,
                "the file seems to have been renamed: its name does not match the plan and lease number \
                 stored in it. Hint: Give the file its original name and restart liftlock-agent",
            ));
        }
        Ok(())
    }

    fn foreign(&self, entry: &Entry, why: impl Into<String>) -> JournalError {
        JournalError::Foreign { path: self.path(entry), why: why.into() }
    }

    fn mark_ended(&self, entry: &Entry) -> Result<(), JournalError> {
        let (from, to) = (self.path(entry), self.path(&Entry { open: false, ..entry.clone() }));
        self.disk.rename(&from, &to).map_err(|source| JournalError::Io {
            doing: "close the journal",
            path: from,
            source,
        })
    }

    fn entries(&self) -> Result<Vec<Entry>, JournalError> {
        let failed =
            |source| JournalError::Io { doing: "list the journal folder", path: self.folder.clone(), source };
        let names = self.disk.list(&self.folder).map_err(failed)?;
        Ok(names.iter().filter_map(|name| Entry::parse(name)).collect())
    }

    fn path(&self, entry: &Entry) -> Utf8PathBuf {
        self.folder.join(entry.name())
    }
}

/// Checks a plan's newest journal for a sign that an earlier journal is lost.
///
/// If `back-up-node` was skipped because the backup already existed, an earlier lease ran that
/// step. If no journal records that run, the earlier lease's journal is lost, and a rollback could
/// miss steps that it must undo.
fn lacks_first_lease(JournalContents { header, state, .. }: &JournalContents) -> bool {
    header.steps.iter().enumerate().any(|(index, step)| {
        matches!(step, Step::BackUpNode { .. })
            && state.step_state(index) == Some(StepState::Adopted)
            && !state.captured().contains_key(step.name())
    })
}

#[cfg(test)]
mod tests {
    use camino::Utf8Path;
    use liftlock_agent_host::idle::WorkLock;
    use liftlock_model::memory_disk::MemoryDisk;
    use liftlock_proto::plan::Role;
    use serde_json::json;

    use super::*;
    use crate::transition::Spent;

    const PLAN: &str = "p-0123456789ab";

    fn header(token: u64) -> Header {
        let steps = vec![Step::EtcdSnapshot {}, Step::RestoreSchedulability {}];
        let (node, plan) = ("cp1".parse().unwrap(), PLAN.parse().unwrap());
        Header::new(node, plan, "0123456789ab".to_owned(), FencingToken(token), Purpose::Raise, steps)
    }

    fn journals(disk: &MemoryDisk) -> Journals {
        journals_of("cp1", disk)
    }

    fn journals_of(node: &str, disk: &MemoryDisk) -> Journals {
        Journals::new(Arc::new(disk.clone()), "/journal".into(), node.parse().unwrap()).unwrap()
    }

    fn begin(disk: &MemoryDisk, token: u64) -> Box<Journal> {
        match journals(disk).begin(header(token)).unwrap() {
            LeaseAction::Run(journal) => journal,
            LeaseAction::Ended(end) => panic!("ended: {end:?}"),
        }
    }

    fn close(disk: &MemoryDisk, token: u64) {
        journals(disk).close(&PLAN.parse().unwrap(), FencingToken(token)).unwrap();
    }

    fn started() -> Event {
        Event::Started { index: 0, attempt: 1, pre: json!("as it was") }
    }

    fn ended() -> Event {
        Event::Ended(End {
            failure: Some("no".to_owned()),
            lease_ms: 1,
            spent: Spent::default(),
            blocked: false,
        })
    }

    #[test]
    fn restarted_agent_finds_its_unfinished_lease() {
        let disk = MemoryDisk::default();
        assert!(journals(&disk).held().unwrap().is_none());
        begin(&disk, 7).append(1, &started()).unwrap();
        let held = journals(&disk).held().unwrap().unwrap();
        assert_eq!(held.header().token, FencingToken(7));
        assert_eq!(begin(&disk, 7).state(), held.state());
    }

    #[test]
    fn data_saved_for_a_rollback_is_still_available_two_leases_later() {
        let disk = MemoryDisk::default();
        let mut journal = begin(&disk, 7);
        journal.append(1, &started()).unwrap();
        close(&disk, 7);
        begin(&disk, 8);
        let third = begin(&disk, 9);
        assert_eq!(third.state().captured()["etcd-snapshot"], json!("as it was"));
        assert_eq!(journals(&disk).held().unwrap().unwrap().header().token, FencingToken(9));
    }

    // Invariant: BACK-2
    #[test]
    fn rollback_is_refused_if_the_node_has_no_journal_of_the_upgrade() {
        let disk = MemoryDisk::default();
        let back = |token| Header { purpose: Purpose::RollBack, ..header(token) };
        assert!(matches!(journals(&disk).begin(back(8)), Err(JournalError::NothingKnown { .. })));
        begin(&disk, 7).append(1, &started()).unwrap();
        assert!(matches!(journals(&disk).begin(back(8)), Ok(LeaseAction::Run(_))));
    }

    // Invariant: BACK-2
    #[test]
    fn rollback_is_refused_if_the_journal_of_the_first_upgrade_attempt_is_lost() {
        for is_lost in [false, true] {
            let disk = MemoryDisk::default();
            let grant = |token, purpose| {
                let steps = vec![Step::BackUpNode { role: Role::Worker }, Step::RestoreSchedulability {}];
                journals(&disk).begin(Header { purpose, steps, ..header(token) })
            };
            if !is_lost {
                let Ok(LeaseAction::Run(mut first)) = grant(7, Purpose::Raise) else { panic!() };
                first.append(1, &started()).unwrap();
            }
            let Ok(LeaseAction::Run(mut retried)) = grant(8, Purpose::Raise) else { panic!() };
            retried.append(2, &Event::Adopted { index: 0 }).unwrap();
            let refused = matches!(grant(9, Purpose::RollBack), Err(JournalError::NothingKnown { .. }));
            assert_eq!(refused, is_lost);
        }
    }

    #[test]
    fn agent_does_not_repeat_the_work_of_a_lease_that_has_ended() {
        let disk = MemoryDisk::default();
        let mut journal = begin(&disk, 7);
        journal.append(1, &ended()).unwrap();
        assert!(matches!(journals(&disk).begin(header(7)), Ok(LeaseAction::Ended(_))));
        close(&disk, 7);
        assert!(matches!(journals(&disk).begin(header(7)), Ok(LeaseAction::Ended(_))));
        assert!(journals(&disk).held().unwrap().is_none());
    }

    /// A journal is refused if it was written by another node, if its steps differ from the lease's
    /// steps, or if its lease was revoked.
    #[test]
    fn journal_of_another_node_or_lease_is_refused() {
        let disk = MemoryDisk::default();
        begin(&disk, 7);
        let on_another_node = journals_of("cp2", &disk).held().err().unwrap();
        let other_steps = Header { steps: Vec::new(), ..header(7) };
        let other_steps = journals(&disk).begin(other_steps).err().unwrap();
        close(&disk, 7);
        let revoked = journals(&disk).begin(header(7)).err().unwrap();
        for error in [on_another_node, other_steps, revoked] {
            assert!(matches!(error, JournalError::Foreign { .. }), "{error}");
        }
    }

    #[test]
    fn agent_resumes_only_the_newer_of_two_unfinished_leases() {
        let disk = MemoryDisk::default();
        begin(&disk, 7);
        let seven = Utf8Path::new("/journal/p-0123456789ab-7.journal");
        let left_open = disk.content(seven);
        begin(&disk, 8);
        disk.put(seven, &left_open);
        assert_eq!(journals(&disk).held().unwrap().unwrap().header().token, FencingToken(8));
        begin(&disk, 8);
        close(&disk, 8);
        assert!(journals(&disk).held().unwrap().is_none());
    }

    /// If the journal of a lease is damaged, neither that lease nor the next lease can start.
    #[test]
    fn lease_cannot_start_while_a_journal_is_damaged() {
        let disk = MemoryDisk::default();
        begin(&disk, 7);
        let path = Utf8Path::new("/journal/p-0123456789ab-7.journal");
        let mut bytes = disk.content(path);
        bytes[20] ^= 1;
        disk.put(path, &bytes);
        let damaged = |error| matches!(error, JournalError::Damaged { offset: 0, .. });
        assert!(damaged(journals(&disk).held().err().unwrap()));
        assert!(damaged(journals(&disk).begin(header(7)).err().unwrap()));
        assert!(damaged(journals(&disk).begin(header(8)).err().unwrap()));
        close(&disk, 7);
        assert_eq!(disk.content(path), bytes, "the journal must stay at the path in the error message");
    }

    fn over(disk: &MemoryDisk, plan: &str, token: u64) {
        let header = Header { plan: plan.parse().unwrap(), ..header(token) };
        let LeaseAction::Run(mut journal) = journals(disk).begin(header).unwrap() else { panic!() };
        journal.append(1, &started()).unwrap();
        journal.append(2, &ended()).unwrap();
        journals(disk).close(&plan.parse().unwrap(), FencingToken(token)).unwrap();
    }

    fn prune(disk: &MemoryDisk, needed: &[&str]) -> Vec<Utf8PathBuf> {
        let needed = needed.iter().map(|plan| plan.parse().unwrap()).collect();
        journals(disk).prune(&WorkLock::default().idle().unwrap(), &needed).unwrap()
    }

    /// Pruning keeps the journals of every plan that still has a backup, because such a plan can be
    /// rolled back. Pruning also keeps the newest journals.
    // Invariant: BACKUP-4
    #[test]
    fn pruning_keeps_the_journals_that_a_rollback_needs() {
        let disk = MemoryDisk::default();
        let (backed_up, other) = ("p-bbbbbbbbbbbb", "p-cccccccccccc");
        over(&disk, backed_up, 1);
        over(&disk, other, 2);
        (10..26).for_each(|token| over(&disk, PLAN, token));
        let went = prune(&disk, &[backed_up]);
        assert_eq!(went, [format!("/journal/{other}-2.ended")]);
        assert!(prune(&disk, &[backed_up]).is_empty());
        // Other plans have run since, so `backed_up` must first be applied again. That lease inherits
        // what a rollback needs.
        let again = Header { plan: backed_up.parse().unwrap(), ..header(30) };
        let back = Header { purpose: Purpose::RollBack, ..again.clone() };
        assert!(matches!(journals(&disk).begin(back), Err(JournalError::Overtaken { .. })));
        let LeaseAction::Run(journal) = journals(&disk).begin(again).unwrap() else { panic!() };
        assert_eq!(journal.state().captured()["etcd-snapshot"], json!("as it was"));
    }

    /// In this test, a plan is unfinished if one of its leases has not ended.
    // Invariant: BACKUP-4
    #[test]
    fn pruning_keeps_all_journals_of_an_unfinished_plan() {
        let disk = MemoryDisk::default();
        let other = "p-cccccccccccc";
        over(&disk, other, 1);
        begin(&disk, 2);
        let open = disk.content(Utf8Path::new("/journal/p-0123456789ab-2.journal"));
        close(&disk, 2);
        (10..30).for_each(|token| over(&disk, "p-dddddddddddd", token));
        // Write a damaged journal. The lease of this journal counts as unfinished, even if newer
        // leases exist.
        let path = Utf8Path::new("/journal/p-0123456789ab-3.journal");
        disk.put(path, &open[..open.len() / 2]);
        let went = prune(&disk, &[]);
        assert!(went.contains(&format!("/journal/{other}-1.ended").into()), "{went:?}");
        assert!(went.iter().all(|path| !path.as_str().contains(PLAN)), "{went:?}");
        assert_eq!(disk.content(path), &open[..open.len() / 2]);
        assert!(disk.content(Utf8Path::new("/journal/p-0123456789ab-2.ended")).len() > 20);
    }

    #[test]
    fn files_that_are_not_journals_are_ignored() {
        for name in ["p-0123456789ab-7.journal.new", "lost+found", "p-0123456789ab.journal", "-7.journal"] {
            assert_eq!(Entry::parse(name), None, "{name}");
        }
    }
}
