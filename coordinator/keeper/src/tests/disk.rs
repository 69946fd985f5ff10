//! Tests with a slow disk.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use liftlock_identity::clock::SystemClock;
use liftlock_store::Batch;

use super::*;

/// A store that reports when a commit starts, and completes the commit only when the test allows
/// it.
struct Slow {
    store: Arc<MemoryStore>,
    begins: Sender<()>,
    may_end: Mutex<Receiver<()>>,
}

impl Store for Slow {
    fn load(&self) -> Result<BTreeMap<String, Vec<u8>>, StoreError> {
        self.store.load()
    }

    fn commit(&self, batch: &Batch) -> Result<(), StoreError> {
        self.begins.send(()).unwrap();
        self.may_end.lock().unwrap().recv().unwrap();
        self.store.commit(batch)
    }
}

// Invariant: ACCESS-2
#[test]
fn slow_store_does_not_block_the_check_of_client_certificates() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::open(&folder.path().join("ca"), &SystemClock).unwrap();
    let (begins, commit_started) = channel();
    let (end, may_end) = channel();
    // Each commit waits for a signal. Send the first signal now, because `Keeper::open` commits
    // once to record the format of the new store.
    end.send(()).unwrap();
    let store = Slow { store: Arc::default(), begins, may_end: Mutex::new(may_end) };
    let keeper = Keeper::open(Box::new(store), authority, Box::new(SystemClock)).unwrap();
    commit_started.recv().unwrap();

    let subject = Subject::agent(&"w1".parse().unwrap());
    let peer = Peer {
        subject: subject.clone(),
        scope: liftlock_identity::scope::Scope::Unset,
        key_sha256: String::new(),
        not_before_s: 0,
        not_after_s: i64::MAX,
    };
    let (look, looked) = channel();
    thread::scope(|scope| {
        scope.spawn(|| {
            keeper.create_token(subject, &liftlock_identity::scope::Scope::Unset, 60, "alice").unwrap()
        });
        commit_started.recv().unwrap();
        scope.spawn(|| look.send(keeper.check_peer(&peer).is_ok()).unwrap());
        let seen = looked.recv_timeout(Duration::from_mins(1));
        end.send(()).unwrap();
        assert_eq!(seen, Ok(true));
    });
}
