//! Locks that are large: a script would have to write them out.

use engine_mem::MemEngine;
use mvcc::SnapshotReader;
use txn_types::{Key, Lock, LockType, TimeStamp};

use crate::store::Store;

#[test]
fn a_scan_of_large_locks_comes_in_parts() {
    let store = Store::new(MemEngine::new());
    for name in [b"a", b"b", b"c", b"d", b"e"] {
        let mut lock = Lock::new(LockType::Put, name.to_vec(), 10.into(), 3000);
        lock.use_async_commit = true;
        lock.secondaries = vec![vec![b's'; 1000]; 600];
        store.put_lock(&Key::from_raw(name), lock);
    }
    let mut reader = SnapshotReader::new(TimeStamp::zero(), store.snapshot(), false);
    let mut scan = |from: &[u8]| {
        let from = Key::from_raw(from);
        let scanned = reader.scan_locks(Some(&from), None, |_, _| true, 0);
        let scanned = scanned.unwrap();
        (scanned.locks.len(), scanned.next.is_some())
    };
    assert_eq!(scan(b"a"), (2, true));
    assert_eq!(scan(b"c"), (2, true));
    assert_eq!(scan(b"e"), (1, false));
}
