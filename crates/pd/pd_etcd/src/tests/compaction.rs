//! Tests of a compaction that takes several steps in memory, or several batches on disk.

use runtime::Stepper;

use super::disk::Disk;
use crate::{EtcdChange, EtcdLimits, EtcdState, KeyRange, WatchFilter, requests};

fn put(disk: &mut Disk, key: &str) {
    let (changes, _) = disk.state.plan_put(&requests::put(key, "value")).unwrap();
    disk.commit(changes);
}

/// Returns a store with five records, of which only those of `kept` and `last` are live.
fn disk_with_history() -> Disk {
    let mut disk = Disk::new(EtcdLimits::default());
    put(&mut disk, "kept");
    put(&mut disk, "kept");
    put(&mut disk, "deleted");

    let deletion = requests::delete("deleted");
    let (changes, _) = disk.state.plan_delete_range(&deletion).unwrap();
    disk.commit(changes);

    put(&mut disk, "last");
    disk
}

#[test]
fn next_compaction_deletes_the_records_that_a_crash_has_left() {
    for deletions_before_crash in 0..=3 {
        let mut disk = disk_with_history();

        let mut changes = disk.state.plan_compact(disk.state.revision()).unwrap();
        let [EtcdChange::Compact { dropped, .. }] = &mut changes[..] else {
            panic!("a compaction is one change");
        };
        dropped.truncate(deletions_before_crash);
        disk.commit(changes);
        disk.crash(Stepper::new(1).clock().now());

        assert_eq!(disk.state.get(b"deleted"), None);
        assert_eq!(disk.state.get(b"kept").unwrap().get_version(), 2);

        put(&mut disk, "new");
        let changes = disk.state.plan_compact(disk.state.revision()).unwrap();
        disk.commit(changes);

        assert_eq!(disk.records(), 3);
        assert_eq!(disk.state.total_bytes(), disk.state.live_bytes());
    }
}

#[test]
fn reads_between_the_steps_of_a_compaction_see_its_result() {
    let all_keys = WatchFilter {
        keys: KeyRange::new(b"a", b"z"),
        puts: true,
        deletes: true,
        previous: true,
    };
    let current = disk_with_history().state.revision();

    let read_everything = |state: &EtcdState| {
        let mut reads = Vec::new();

        for revision in 1..=current {
            let mut range = requests::range("a", "z");
            range.set_revision(revision);

            let events = state.events(&all_keys, revision, usize::MAX);
            reads.push((state.range(&range), events));
        }
        reads
    };

    for revision in 2..=current {
        let mut compacted = disk_with_history();
        let changes = compacted.state.plan_compact(revision).unwrap();
        compacted.commit(changes);

        let mut compacting = disk_with_history().state;
        compacting.begin_compaction(revision, current);
        assert!(compacting.is_compacting());

        while compacting.is_compacting() {
            assert_eq!(
                read_everything(&compacting),
                read_everything(&compacted.state)
            );
            compacting.continue_compaction(1);
        }
        assert_eq!(compacting.total_bytes(), compacted.state.total_bytes());
    }
}
