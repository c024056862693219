//! The in-memory log.

use raft_log_engine::{Durability, Error, LogBatch, LogChange, MemoryLog, RaftLog, conformance};

#[test]
fn conforms() {
    conformance::run_all(MemoryLog::new, 300);
    conformance::run_crash(MemoryLog::new, |log, _| log.crash(), 100);
    conformance::run_crash(MemoryLog::new, MemoryLog::crash_torn, 200);
}

#[test]
fn failing_disk_rejects_writes_and_changes_nothing() {
    let log = MemoryLog::new();
    log.fail_writes(true);
    let mut batch = LogBatch::default();
    batch.push(1, LogChange::State(Default::default()));
    let rejected = log.write(batch.clone(), Durability::Synced);
    assert!(matches!(rejected, Err(Error::Io(_))));
    assert!(log.sync().is_err() && log.reclaim().is_err());
    assert_eq!((log.regions(), log.syncs()), (Vec::new(), 0));
    log.fail_writes(false);
    log.write(batch, Durability::Buffered).unwrap();
    assert_eq!(log.unsynced_batches(), 1);
    log.sync().unwrap();
    assert_eq!((log.unsynced_batches(), log.syncs()), (0, 1));
}
