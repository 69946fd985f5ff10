//! The store in etcd, while members and networks fail.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread;

use liftlock_identity::clock::{Clock as _, SystemClock};
use liftlock_proto::name::FencingToken;
use liftlock_store::Store as _;
use liftlock_store::etcd::{EtcdStore, Standing};
use liftlock_store::records::{Change, Saved};
use liftlock_testing::assert_fails;
use nix::sys::signal::Signal;

use crate::contract::{batch, records};
use crate::members::{Members, lead};
use crate::see;

/// Each fault hits etcd's own leader, which is also the member that the store talks to.
#[test]
#[ignore = "needs etcd"]
fn no_commit_fails_or_is_lost_while_a_member_is_killed_paused_or_cut_off() {
    type Act = fn(&mut Members, usize);
    fn signal(etcd: &Members, member: usize, signal: Signal) {
        etcd.processes[member].as_ref().unwrap().signal(signal).unwrap();
    }
    let faults: [(&str, Act, Act); 3] = [
        ("killed", |etcd, member| etcd.processes[member] = None, |_, _| {}),
        ("cut-off", |etcd, member| etcd.cut_off(Some(member)), |etcd, _| etcd.cut_off(None)),
        (
            "paused",
            |etcd, member| signal(etcd, member, Signal::SIGSTOP),
            |etcd, member| signal(etcd, member, Signal::SIGCONT),
        ),
    ];
    // Every commit leaves one key that no later commit touches. Every second one is staged.
    let numbered = |number: usize| batch(number..number + [5, 150][number % 2], &number.to_string());
    let mut etcd = Members::start();
    for (name, cause, mend) in faults {
        let victim = etcd.leader();
        let url = format!("{}/{name}", etcd.url(victim));
        let store = lead(etcd.candidate(&url));
        let (done, last) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(usize::MAX)));
        let load = thread::spawn({
            let (done, last) = (Arc::clone(&done), Arc::clone(&last));
            move || {
                while done.load(SeqCst) < last.load(SeqCst) {
                    store.commit(&numbered(done.load(SeqCst))).unwrap();
                    done.fetch_add(1, SeqCst);
                }
            }
        });
        see("the first commits", || done.load(SeqCst) > 5);
        cause(&mut etcd, victim);
        assert!(!etcd.has_quorum(victim), "the member is not {name}");
        last.store(done.load(SeqCst) + 10, SeqCst);
        load.join().unwrap();
        mend(&mut etcd, victim);
        etcd.start_missing();
        let expected = (0..done.load(SeqCst)).flat_map(|number| records(&numbered(number))).collect();
        assert!(lead(etcd.candidate(&url)).load().unwrap() == expected, "{name}: the records differ");
    }
}

// Invariant: LEASE-8
#[test]
#[ignore = "needs etcd"]
fn leader_that_is_cut_off_gives_up_before_its_successor_leads() {
    let (etcd, is_cut) = (Members::start(), Arc::new(AtomicBool::new(false)));
    let cut = Arc::clone(&is_cut);
    let old = lead(etcd.candidate(&format!("etcd://{}", etcd.behind(move |_| cut.load(SeqCst)))));
    assert_fails(EtcdStore::open(Arc::new(etcd.candidate(&etcd.url(0)))), &["no longer leads"]);
    let standby = etcd.candidate(&etcd.url(0));
    is_cut.store(true, SeqCst);
    thread::scope(|scope| {
        let stuck = scope.spawn(|| old.commit(&batch(0..1, "old")));
        see("the old leader's doubt", || {
            let (has_successor, is_owned) = (standby.standing() == Standing::Leads, old.is_owned());
            assert!(!(has_successor && is_owned), "two leaders");
            !is_owned
        });
        assert!(!stuck.is_finished(), "`is_owned` has waited for the commit");
        let new = lead(standby);
        new.commit(&batch(0..1, "new")).unwrap();
        is_cut.store(false, SeqCst);
        assert_fails(stuck.join().unwrap(), &["no longer leads"]);
        assert_eq!((new.load().unwrap(), old.is_owned()), (records(&batch(0..1, "new")), false));
    });
}

#[test]
#[ignore = "needs etcd"]
fn write_whose_answer_is_lost_happens_once() {
    let (etcd, is_deaf) = (Members::start(), Arc::new(AtomicBool::new(false)));
    let deaf = Arc::clone(&is_deaf);
    let first = etcd.behind(move |data| data.is_answer && deaf.load(SeqCst));
    let store = lead(etcd.candidate(&format!("etcd://{first},{}", etcd.behind(|_| false))));
    let revision = || etcd.status(0)["header"]["revision"].as_i64().unwrap();
    let before = revision();
    is_deaf.store(true, SeqCst);
    thread::scope(|scope| {
        let commit = scope.spawn(|| store.commit(&batch(0..1, "a")).unwrap());
        see("the first attempt", || revision() > before);
        assert!(!commit.is_finished(), "the answer was not lost");
    });
    store.commit(&batch(1..2, "a")).unwrap();
    assert_eq!((store.load().unwrap(), revision()), (records(&batch(0..2, "a")), before + 2));
}

/// The batch has 3 MB, and is sent twice: to be staged, and to be applied. The leader is deposed while
/// its next transaction is on the way, so only etcd can refuse that transaction.
// Invariant: LEASE-8
#[test]
#[ignore = "needs etcd"]
fn next_leader_finds_all_or_nothing_of_an_interrupted_batch() {
    let (etcd, large) = (Members::start(), batch(0..1000, &"a".repeat(3000)));
    for (bytes, is_decided) in [(1_500_000, false), (4_500_000, true)] {
        let (sent, is_mended) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let (count, mended) = (Arc::clone(&sent), Arc::clone(&is_mended));
        let relay =
            etcd.behind(move |data| count.fetch_add(data.bytes, SeqCst) > bytes && !mended.load(SeqCst));
        let old = lead(etcd.candidate(&format!("etcd://{relay}")));
        thread::scope(|scope| {
            let commit = scope.spawn(|| old.commit(&large));
            see("the middle of the batch", || sent.load(SeqCst) > bytes);
            etcd.depose();
            let left = etcd.keys("/liftlock/");
            is_mended.store(true, SeqCst);
            assert_fails(commit.join().unwrap(), &["no longer leads"]);
            assert_eq!(etcd.keys("/liftlock/"), left, "a deposed leader has written");
            let count = |part| left.iter().filter(|key| key.contains(part)).count();
            assert!(count("/staged/") > 0 && count("/records/") < 1000);
            assert_eq!(count("/records/") > 0, is_decided);
        });
        let found = etcd.store().load().unwrap();
        assert!(if is_decided { found == records(&large) } else { found.is_empty() });
        assert!(etcd.keys("/liftlock/staged/").is_empty());
    }
}

// Invariant: LEASE-2
#[test]
#[ignore = "needs etcd"]
fn no_token_is_issued_twice_after_etcd_is_restored_from_a_snapshot() {
    let grant = |store: &EtcdStore| {
        let mut saved = Saved::load(store).unwrap();
        let token = FencingToken(saved.fence.0 + 1);
        saved.commit(store, Change { fence: Some(token), ..Change::default() }).unwrap();
        token
    };
    let mut etcd = Members::start();
    let (old, snapshot) = (etcd.store(), etcd.path("snapshot"));
    old.skip_used_tokens(SystemClock.unix_ms()).unwrap();
    let kept = grant(&old);
    etcd.etcdctl(0, &["snapshot", "save", snapshot.as_str()]).unwrap();
    let lost = grant(&old);
    etcd.restore(&snapshot);
    // The snapshot has the old leader's key, but not its last write.
    assert_fails(old.commit(&batch(0..1, "a")), &["no longer leads"]);
    drop(old);
    let new = etcd.store();
    assert_eq!(Saved::load(&new).unwrap().fence, kept);
    new.skip_used_tokens(SystemClock.unix_ms()).unwrap();
    assert!(grant(&new) > lost);
}

#[test]
#[ignore = "needs etcd"]
fn leader_of_a_full_etcd_stays_and_notices_when_there_is_room() {
    let etcd = Members::start_with(&["--quota-backend-bytes=2000000"]);
    let (store, large) = (etcd.store(), batch(0..1, &"a".repeat(400_000)));
    assert_fails((0..100).try_for_each(|_| store.commit(&large)), &["space exceeded", "alarm list"]);
    see("the alarm", || etcd.etcdctl(0, &["alarm", "list"]).unwrap().contains("NOSPACE"));
    assert!(store.is_owned() && !store.can_recover());
    etcd.etcdctl(0, &["compact", "--physical", &etcd.status(0)["header"]["revision"].to_string()]).unwrap();
    etcd.etcdctl(0, &["defrag", "--cluster"]).unwrap();
    etcd.etcdctl(0, &["alarm", "disarm"]).unwrap();
    assert!(store.can_recover());
    drop(store);
    etcd.store().commit(&batch(0..1, "a")).unwrap();
}
