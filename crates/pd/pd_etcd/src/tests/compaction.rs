//! Tests of a compaction whose deletions take several batches.

use runtime::Stepper;

use super::disk::Disk;
use crate::{EtcdChange, EtcdLimits, requests};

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
