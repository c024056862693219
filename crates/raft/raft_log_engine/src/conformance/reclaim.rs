//! Checks that space is reclaimed, also with concurrent readers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::{entries, write};
use crate::LogChange::{Append, Compact, Remove};
use crate::{Error, RaftLog};

pub(super) fn run<L: RaftLog>(make: &impl Fn() -> L) {
    space_comes_back(&make());
    all_space_comes_back(&make());
    a_reader_gets_its_entry_or_nothing(&make());
}

/// Removes most entries at once, and checks that the rest stays.
fn all_space_comes_back(log: &impl RaftLog) {
    for first in (1..2_000).step_by(100) {
        write(log, [(1, Append(entries(first..first + 100, 1)))]);
    }
    write(
        log,
        [(2, Append(entries(1..5, 1))), (3, Append(entries(1..9, 1)))],
    );
    let before = log.disk_usage();
    write(log, [(1, Compact(1_999)), (3, Remove)]);
    for _ in 0..2 {
        log.reclaim_all().unwrap();
        let after = log.disk_usage();
        assert!(after < before / 2, "{after} of {before} bytes");
        assert_eq!(log.indexes(1), Some(1_999..=2_000));
        assert_eq!(log.entries(2, 1..5, u64::MAX).unwrap(), entries(1..5, 1));
        assert_eq!(log.regions(), [1, 2]);
    }
    write(log, [(1, Append(entries(2_001..2_002, 1)))]);
    let last = log.entries(1, 1_999..2_002, u64::MAX).unwrap();
    assert_eq!(last, entries(1_999..2_002, 1));
}

/// One region is active; the entries of another are compacted only when the log asks for it.
fn space_comes_back(log: &impl RaftLog) {
    write(log, [(2, Append(entries(1..200, 1)))]);
    let mut written = 0;
    for first in (1..20_000).step_by(50) {
        let appended = entries(first..first + 50, 1);
        written += appended
            .iter()
            .map(|entry| entry.data.len() as u64)
            .sum::<u64>();
        write(log, [(1, Append(appended)), (1, Compact(first + 40))]);
        for region_id in log.reclaim().unwrap() {
            let last = *log.indexes(region_id).unwrap().end();
            write(log, [(region_id, Compact(last))]);
        }
    }
    let used = log.disk_usage();
    assert!(
        used < written / 2,
        "{used} bytes are used, {written} were written"
    );
    assert_eq!(log.indexes(2).unwrap().end(), &199);
    assert_eq!(log.entry(2, 199).unwrap().as_slice(), entries(199..200, 1));
    let last = log.entries(1, 19_991..20_001, u64::MAX).unwrap();
    assert_eq!(last, entries(19_991..20_001, 1));
}

/// Readers run concurrently with a writer that appends, compacts and reclaims. An entry is either
/// unchanged or missing.
fn a_reader_gets_its_entry_or_nothing(log: &impl RaftLog) {
    let done = AtomicBool::new(false);
    let read = || {
        let mut found = 0_u64;
        while !done.load(Ordering::Relaxed) {
            let Some(indexes) = log.indexes(1) else {
                continue;
            };
            let first = *indexes.start();
            if let Some(entry) = log.entry(1, first).unwrap() {
                assert_eq!([entry].as_slice(), entries(first..first + 1, 1));
                found += 1;
            }
            match log.entries(1, first..first + 3, u64::MAX) {
                Ok(some) => assert_eq!(some, entries(first..first + 3, 1)),
                Err(Error::NoEntry { region_id: 1, .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
        found
    };
    thread::scope(|scope| {
        let readers = [scope.spawn(read), scope.spawn(read)];
        for first in (1..30_000).step_by(30) {
            let appended = entries(first..first + 30, 1);
            write(log, [(1, Append(appended)), (1, Compact(first + 20))]);
            log.reclaim().unwrap();
        }
        done.store(true, Ordering::Relaxed);
        for reader in readers {
            reader.join().unwrap();
        }
    });
}
