//! The on-disk log: crashes, restarts, and several logs in one process.

use kvproto_core::eraftpb::Entry;
use raft_log_engine::{Config, DiskLog, Durability, LogBatch, LogChange, RaftLog, conformance};
use test_tools::tier;

use crate::fixture::{Crashable, Homes, entries, files, open_plain, small, write};

#[test]
fn conforms() {
    let homes = Homes::new();
    conformance::run_all(|| homes.crashable(), tier::sample(20, 60));
}

#[test]
fn conforms_when_it_crashes() {
    let homes = Homes::new();
    conformance::run_crash(
        || homes.crashable(),
        Crashable::crash,
        tier::sample(30, 100),
    );
}

#[test]
fn crash_after_a_purge_keeps_an_unsynced_removal_whole_or_not_at_all() {
    const REMOVED: u64 = 1;
    const OTHER: u64 = 2;

    let homes = Homes::new();
    let log = homes.crashable();

    // The older entries are in the rewrite queue, and the newer ones in the append queue.
    write(&log, REMOVED, entries(1..5, 10)).unwrap();
    log.log.reclaim_all().unwrap();
    write(&log, REMOVED, entries(5..9, 10)).unwrap();

    // Entries that do not compress take the log above its purge threshold.
    let rng = runtime::Rng::from_seed(1);
    for index in 1..=40 {
        let mut entry = Entry::default();
        entry.index = index;
        let mut data = vec![0; 500];
        rng.fill(&mut data);
        entry.data = data.into();
        write(&log, OTHER, LogChange::Append(vec![entry])).unwrap();
    }

    let mut removal = LogBatch::default();
    removal.push(REMOVED, LogChange::Remove);
    log.write(removal, Durability::Buffered).unwrap();
    log.reclaim().unwrap();

    // The seed 0 loses all that is not synced.
    let survivor = log.crash(0).indexes(REMOVED);
    assert!([None, Some(1..=8)].contains(&survivor), "{survivor:?}");
}

#[test]
fn an_idle_log_is_small() {
    let homes = Homes::new();
    let config = Config {
        dir: homes.next().join("with").join("parents"),
        ..Config::default()
    };
    let log = open_plain(&config).unwrap();
    assert!(log.disk_usage() < 3 << 20, "{}", log.disk_usage());
    assert!(log.regions().is_empty());
}

#[test]
fn a_clean_stop_loses_nothing() {
    let homes = Homes::new();
    let config = small(homes.next());
    let log = open_plain(&config).unwrap();
    let mut batch = LogBatch::default();
    batch.push(1, entries(1..9, 1000));
    log.write(batch, Durability::Buffered).unwrap();
    drop(log);
    assert_eq!(open_plain(&config).unwrap().indexes(1), Some(1..=8));
}

/// All the logs have blocks at the same offsets in files of the same names.
#[test]
fn logs_of_one_thread_do_not_see_each_other() {
    let homes = Homes::new();
    let filled = |byte: u8| {
        let log = open_plain(&small(homes.next())).unwrap();
        let data = move |index: u64| vec![byte.wrapping_add(index as u8); 100];
        for index in 1..200_u64 {
            let mut entry = kvproto_core::eraftpb::Entry::default();
            entry.index = index;
            entry.data = data(index).into();
            write(&log, 1, LogChange::Append(vec![entry])).unwrap();
        }
        let check = move |log: &DiskLog, index: u64| {
            let entry = log.entry(1, index).unwrap().unwrap();
            assert_eq!(entry.data, data(index), "entry {index}");
        };
        (log, check)
    };
    let (first, is_first) = filled(0);
    let (second, is_second) = filled(100);
    for index in 1..200 {
        is_first(&first, index);
        is_second(&second, index);
        // A purge also reads entries, and rewrites them.
        is_first(&first, 200 - index);
        second.reclaim().unwrap();
    }
    for index in 1..200 {
        is_second(&second, index);
        is_first(&first, index);
    }
}

#[test]
fn compacted_entries_do_not_reappear() {
    let homes = Homes::new();
    let config = small(homes.next());
    let log = open_plain(&config).unwrap();
    write(&log, 1, entries(1..20, 10)).unwrap();
    write(&log, 2, entries(1..20, 10)).unwrap();
    // The entries are rewritten to free their file. Later the file that records their compaction is
    // deleted.
    let purge = || {
        let first = files(&config.dir, "raftlog").remove(0);
        for index in 1.. {
            write(&log, 3, entries(index..index + 1, 1000)).unwrap();
            write(&log, 3, LogChange::Compact(index)).unwrap();
            log.reclaim().unwrap();
            if !first.exists() {
                write(&log, 3, LogChange::Remove).unwrap();
                return;
            }
        }
    };
    purge();
    write(&log, 1, LogChange::Compact(10)).unwrap();
    write(&log, 2, LogChange::Compact(20)).unwrap();
    (0..5).for_each(|_| purge());
    drop(log);
    let log = open_plain(&config).unwrap();
    assert_eq!(log.indexes(1), Some(10..=19));
    assert_eq!(log.indexes(2), None);
    // As after a snapshot. If the old entries had reappeared, this would leave a gap.
    write(&log, 2, entries(100..101, 1)).unwrap();
    assert_eq!(log.indexes(2), Some(100..=100));
}

/// The entries are in files that recovery reads in parallel.
#[test]
fn overwritten_entries_do_not_reappear() {
    let homes = Homes::new();
    let config = small(homes.next());
    let log = open_plain(&config).unwrap();
    let next_file = || {
        let before = files(&config.dir, "raftlog").len();
        for index in 1.. {
            write(&log, 3, entries(index..index + 1, 1000)).unwrap();
            if files(&config.dir, "raftlog").len() > before {
                write(&log, 3, LogChange::Remove).unwrap();
                return;
            }
        }
    };
    for region_id in [1, 2] {
        write(&log, region_id, entries(1..10, 10)).unwrap();
    }
    (0..3).for_each(|_| next_file());
    for region_id in [1, 2] {
        write(&log, region_id, entries(5..6, 10)).unwrap();
        write(&log, region_id, LogChange::Compact(6)).unwrap();
    }
    // As after a snapshot.
    write(&log, 2, entries(20..21, 10)).unwrap();
    drop(log);
    let log = open_plain(&config).unwrap();
    assert_eq!(log.indexes(1), None);
    assert_eq!(log.indexes(2), Some(20..=20));
}
