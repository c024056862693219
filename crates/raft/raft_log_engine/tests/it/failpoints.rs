//! Disk failures injected by raft-engine's fail points. These are process-wide, so the tests run on
//! their own: `cargo test -p raft_log_engine --features failpoints failpoints:: -- --test-threads
//! 1`.

use std::thread;

use fail::FailScenario;
use raft_log_engine::{DiskLog, Error, LogChange, RaftLog};
use test_case::test_case;

use crate::fixture::{Homes, entries, files, open_plain, small, write};

const NO_SPACE: &str = "log_fd::write::no_space_err";

#[test]
fn full_disk_is_a_recoverable_error() {
    let scenario = FailScenario::setup();
    let homes = Homes::new();
    let config = small(homes.next());
    let log = open_plain(&config).unwrap();
    write(&log, 1, entries(1..3, 10)).unwrap();
    fail::cfg(NO_SPACE, "return").unwrap();
    for _ in 0..5 {
        assert!(matches!(
            write(&log, 1, entries(3..9, 10)),
            Err(Error::Full(_))
        ));
    }
    assert_eq!(log.indexes(1), Some(1..=2));
    // No attempt has left a file.
    assert_eq!(files(&config.dir, "raftlog").len(), 1);
    fail::remove(NO_SPACE);
    write(&log, 1, entries(3..4, 10)).unwrap();
    drop(log);
    assert_eq!(open_plain(&config).unwrap().indexes(1), Some(1..=3));
    scenario.teardown();
}

/// What happens between the removal of regions and the purge that meets a full disk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Interlude {
    None,
    /// The log then does not know which regions were removed.
    Restart,
    /// Its removal then cannot be repeated.
    RegionReturns,
}

/// A full disk must not permanently break the purge that frees it.
#[test_case(Interlude::None; "at once")]
#[test_case(Interlude::Restart; "after a restart")]
#[test_case(Interlude::RegionReturns; "after a removed region has returned")]
fn space_is_reclaimed_after_a_full_disk(interlude: Interlude) {
    let scenario = FailScenario::setup();
    let homes = Homes::new();
    let config = small(homes.next());
    let mut log = open_plain(&config).unwrap();
    let fill = |log: &DiskLog, from| {
        for index in from..from + 100 {
            write(log, 3, entries(index..index + 1, 1000)).unwrap();
            write(log, 3, LogChange::Compact(index)).unwrap();
        }
    };

    let removed = 1..6;
    for region_id in removed.clone() {
        write(&log, region_id + 10, entries(1..5, 10)).unwrap();
    }
    fill(&log, 1);

    // The entries are rewritten, and only the record of their removal keeps them from reappearing.
    log.reclaim().unwrap();
    for region_id in removed {
        write(&log, region_id + 10, LogChange::Remove).unwrap();
    }

    if interlude == Interlude::RegionReturns {
        write(&log, 11, entries(20..22, 10)).unwrap();
    }
    fill(&log, 101);
    if interlude == Interlude::Restart {
        drop(log);
        log = open_plain(&config).unwrap();
    }

    fail::cfg(NO_SPACE, "return").unwrap();

    // On a thread that has read another log, a purge would fail at an earlier write.
    thread::scope(|scope| {
        scope.spawn(|| {
            assert!(matches!(log.reclaim(), Err(Error::Full(_))));
            assert!(matches!(log.reclaim(), Err(Error::Full(_))));
        });
    });

    fail::remove(NO_SPACE);
    let full = log.disk_usage();
    log.reclaim().unwrap();
    assert!(
        log.disk_usage() < full / 2,
        "{} of {full}",
        log.disk_usage()
    );

    drop(log);
    let log = open_plain(&config).unwrap();
    if interlude == Interlude::RegionReturns {
        assert_eq!(log.regions(), [3, 11]);
        assert_eq!(log.indexes(11), Some(20..=21));
    } else {
        assert_eq!(log.regions(), [3]);
    }
    assert_eq!(log.indexes(3), Some(200..=200));
    scenario.teardown();
}

#[test]
fn failed_sync_fails_all_writers_and_stops_writes() {
    let scenario = FailScenario::setup();
    let homes = Homes::new();
    let config = small(homes.next());
    let log = open_plain(&config).unwrap();
    write(&log, 1, entries(1..4, 10)).unwrap();
    fail::cfg("log_fd::sync::err", "return").unwrap();
    thread::scope(|scope| {
        let write = |region_id| write(&log, region_id, entries(1..2, 10));
        let writers: Vec<_> = (10..20).map(|id| scope.spawn(move || write(id))).collect();
        for writer in writers {
            assert!(matches!(writer.join().unwrap(), Err(Error::Io(_))));
        }
    });
    fail::remove("log_fd::sync::err");
    let rejected = write(&log, 1, LogChange::Compact(2));
    assert!(matches!(rejected, Err(Error::Io(_))), "{rejected:?}");
    assert!(log.sync().is_err() && log.reclaim().is_err());
    assert!(log.entry(1, 3).unwrap().is_some());
    drop(log);
    assert_eq!(open_plain(&config).unwrap().indexes(1), Some(1..=3));
    scenario.teardown();
}
