//! In-memory pessimistic locks, if the engine keeps any: an applied write replaces or removes them.

use engine_traits::Cf;
use runtime::Stepper;
use txn_types::{Key, LastChange, Lock, LockType};

use super::{Subject, key};
use crate::in_memory_locks::PessimisticLock;
use crate::{Engine, LocalRegion, Modify, Snapshot, WriteData};

pub(super) fn run<E: Engine>(make: &impl Fn(&Stepper, &LocalRegion) -> E) {
    a_write_takes_the_place_of_a_lock(&Subject::new(make, 1));
}

/// A lock of the transaction that started at 10.
pub(super) fn lock(name: &str) -> [(Key, PessimisticLock); 1] {
    let lock = PessimisticLock {
        primary: name.as_bytes().into(),
        start_ts: 10.into(),
        ttl: 1,
        for_update_ts: 10.into(),
        min_commit_ts: 11.into(),
        last_change: LastChange::Unknown,
        is_locked_with_conflict: false,
    };
    [(key(name), lock)]
}

fn a_write_takes_the_place_of_a_lock<E: Engine>(subject: &Subject<E>) {
    let snapshot = subject.snapshot();
    let Some(locks) = snapshot.memory_locks() else {
        return;
    };
    let has = |name| locks.get(&key(name)).unwrap().is_some();
    for name in ["e", "f", "g", "h"] {
        assert!(locks.insert(&lock(name)), "{name}");
        assert!(has(name));
    }
    let written = Lock::new(LockType::Put, b"e".to_vec(), 10.into(), 1).to_bytes();
    subject
        .write(WriteData::new(vec![
            Modify::Put(Cf::Lock, key("e"), written.clone()),
            Modify::Delete(Cf::Lock, key("f")),
            // Writes to other column families do not affect the lock.
            Modify::Delete(Cf::Default, key("h")),
        ]))
        .unwrap();
    let left = ["e", "f", "g", "h"].map(has);
    assert_eq!(left, [false, false, true, true]);
    assert_eq!(subject.get(Cf::Lock, "e"), Some(written));
    // Deleting a lock that was only in memory leaves nothing behind.
    let alone = Modify::Delete(Cf::Lock, key("g"));
    subject.write(WriteData::new(vec![alone])).unwrap();
    assert!(!has("g"));
    let rest = Modify::DeleteRange(Cf::Lock, key("e"), Key::from_encoded(Vec::new()));
    subject.write(WriteData::new(vec![rest])).unwrap();
    assert!(!has("h"));
    assert_eq!(subject.get(Cf::Lock, "e"), None);
}
