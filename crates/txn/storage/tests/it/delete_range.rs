//! `KvDeleteRange` beside a commit in its range.

use futures::future::join;
use kvproto_core::kvrpcpb::{CommitRequest, Mutation, PrewriteRequest};
use storage::{Commit, Prewrite};
use txn_types::Key;

use crate::harness::{World, tracker};

const SEEDS: u64 = 100;
const START_TS: u64 = 10;

#[test]
fn commit_leaves_no_write_record_without_its_value() {
    for seed in 0..SEEDS {
        let world = World::new(seed);
        let storage = &world.storage;

        let mut mutation = Mutation::default();
        mutation.set_key(b"k".to_vec());
        // Too long for the lock and the write record.
        mutation.set_value(vec![1; 1000]);
        let mut prewrite = PrewriteRequest::default();
        prewrite.set_context(world.context());
        prewrite.set_start_version(START_TS);
        prewrite.set_primary_lock(b"k".to_vec());
        prewrite.mut_mutations().push(mutation);
        let prewrite = Prewrite::try_from(prewrite).unwrap();
        world
            .run(storage.sched_txn_command(prewrite, tracker()))
            .unwrap();

        let mut commit = CommitRequest::default();
        commit.set_context(world.context());
        commit.set_start_version(START_TS);
        commit.set_commit_version(START_TS + 1);
        commit.mut_keys().push(b"k".to_vec());
        let commit = storage.sched_txn_command(Commit::try_from(commit).unwrap(), tracker());

        let start = Key::from_raw(b"a");
        let end = Key::from_raw(b"z");
        let deletion = storage.delete_range(world.context(), start, end, false, tracker());

        // The commit fails if it comes second, and is deleted if it comes first.
        let (deleted, _) = world.run(join(world.start(deletion), world.start(commit)));
        deleted.unwrap();
        assert_eq!(world.show(None), ["nothing"], "seed {seed}");
    }
}
