//! `KvDeleteRange` beside a commit in its range.

use futures::future::join;
use test_tools::requests;
use txn_types::Key;

use crate::harness::{World, tracker};

const SEEDS: u64 = 100;
const START_TS: u64 = 10;

#[test]
fn commit_leaves_no_write_record_without_its_value() {
    for seed in 0..SEEDS {
        let world = World::new(seed);
        let storage = &world.storage;

        // Too long for the lock and the write record.
        let mut prewrite = requests::prewrite([requests::put("k", [1; 1000])], START_TS);
        prewrite.set_lock_ttl(0);
        world.execute(prewrite).unwrap();

        let commit = world.send(requests::commit(["k"], START_TS, START_TS + 1));

        let start = Key::from_raw(b"a");
        let end = Key::from_raw(b"z");
        let deletion = storage.delete_range(world.context(), start, end, false, tracker());

        // The commit fails if it comes second, and is deleted if it comes first.
        let (deleted, _) = world.run(join(world.start(deletion), world.start(commit)));
        deleted.unwrap();
        assert_eq!(world.show(None), ["nothing"], "seed {seed}");
    }
}
