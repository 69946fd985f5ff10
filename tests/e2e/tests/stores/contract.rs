//! What every store must do. The same checks run on sled and on etcd.

use std::collections::BTreeMap;
use std::ops::Range;
use std::thread;

use liftlock_store::{Batch, SledStore, Store};
use liftlock_testing::scratch;

use crate::members::Members;

#[test]
fn sled_keeps_the_contract() {
    let folder = scratch::folder().unwrap();
    contract(|name| SledStore::open(&folder.path().join(name)).unwrap());
}

#[test]
#[ignore = "needs etcd"]
fn etcd_keeps_the_contract() {
    let etcd = Members::start();
    contract(|name| crate::members::lead(etcd.candidate(&format!("{}/{name}", etcd.url(0)))));
}

/// `open` opens the store with a name. Stores with different names share nothing.
fn contract<S: Store>(open: impl Fn(&str) -> S) {
    let removal = |keys: Range<usize>| {
        let mut batch = Batch::default();
        keys.for_each(|key| batch.remove(key.to_string()));
        batch
    };
    let long = |bytes: usize| batch(1..2, &"0123456".repeat(bytes / 7));
    survive(|| open("small"), [Batch::default(), batch(0..3, "a"), batch(2..4, "é\0"), removal(1..9)]);
    survive(|| open("small-2"), [119, 120, 121, 128, 129].map(|keys| batch(0..keys, &keys.to_string())));
    survive(
        || open("long"),
        [batch(0..12, "a"), long(5_000_000), long(600_000), long(7), long(2_000_000), removal(1..2)],
    );
    survive(|| open("wide"), [batch(0..10_000, &"a".repeat(200)), removal(5..10_000)]);
    survive(|| open("many"), [batch(0..200_000, "")]);

    let store = open("threads");
    thread::scope(|scope| {
        for value in ["a", "b", "c"] {
            let store = &store;
            scope.spawn(move || store.commit(&batch(0..300, &value.repeat(1000))).unwrap());
        }
    });
    let found = store.load().unwrap();
    assert!(found.len() == 300 && found.values().all(|value| *value == found["0"]), "batches were mixed");
}

/// Commits each batch, and checks what the store has after it is opened again.
fn survive<S: Store>(open: impl Fn() -> S, batches: impl IntoIterator<Item = Batch>) {
    let (mut store, mut expected) = (open(), BTreeMap::new());
    assert_eq!(store.load().unwrap(), expected);
    for (number, batch) in batches.into_iter().enumerate() {
        store.commit(&batch).unwrap();
        assert!(store.is_owned());
        expected.extend(records(&batch));
        expected.retain(|_, value| !value.is_empty());
        drop(store);
        store = open();
        assert!(store.load().unwrap() == expected, "the records differ after batch {number}");
    }
}

/// A batch that gives all these keys the same value.
pub(crate) fn batch(keys: Range<usize>, value: &str) -> Batch {
    let mut batch = Batch::default();
    keys.for_each(|key| batch.put(key.to_string(), &value).unwrap());
    batch
}

pub(crate) fn records(batch: &Batch) -> BTreeMap<String, Vec<u8>> {
    batch.writes().map(|(key, value)| (key.to_owned(), value.to_vec())).collect()
}
