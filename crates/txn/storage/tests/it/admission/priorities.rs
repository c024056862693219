//! The priority of a request or of its resource group decides its place in the pools.

use kvproto_core::kvrpcpb::{CommandPri, Context};
use storage::{CasRequest, Config, Error, RawGetCommand};

use super::Scene;
use crate::harness::{Succeeds, tracker};

#[test]
fn read_queues_only_behind_resource_groups_of_at_least_its_priority() {
    let scene = Scene::new(
        1,
        &Config {
            max_read_tasks_per_worker: 1,
            ..Config::default()
        },
    );
    let get = |priority| {
        scene.get(move |ctx| ctx.mut_resource_control_context().override_priority = priority)
    };
    let admitted = [1, 8, 16].map(|priority| {
        let (first, second) = (get(priority), scene.rejected(get(priority)));
        assert!(matches!(second, Some(Error::SchedTooBusy)), "{second:?}");
        first
    });
    scene
        .stepper
        .block_on(futures::future::try_join_all(admitted))
        .unwrap();
}

#[test]
fn priorities_of_requests_reach_the_pools() {
    use CommandPri::{High, Low, Normal};
    let arrivals = [Low, Normal, High];
    for seed in 0..10 {
        let scene = Scene::new(seed, &Config::default());
        let with = |priority| move |ctx: &mut Context| ctx.set_priority(priority);
        let reads: Vec<_> = arrivals.map(|priority| scene.get(with(priority))).into();
        let ended = futures::future::try_join_all(reads);
        scene.stepper.block_on(ended).unwrap();
        let served = scene.served.lock().unwrap().clone();
        let order: Vec<_> = served.iter().map(|read| read.priority).collect();
        assert_eq!(order, [High, Normal, Low]);

        // Commands that set one key unless it exists: the first in its turn sets it.
        let writes = arrivals.map(|priority| {
            let request = CasRequest {
                key: b"k".to_vec(),
                expected: None,
                value: format!("{priority:?}").into_bytes(),
                ttl: 0,
                delete: false,
            };
            let ctx = scene.context(with(priority));
            let cf = String::new();
            scene
                .storage
                .raw_compare_and_swap(ctx, cf, request, tracker())
        });
        let ended = futures::future::try_join_all(writes);
        scene.stepper.block_on(ended).unwrap();
        let first = scene.stepper.block_on(scene.get(|_| {})).unwrap();
        assert_eq!(first.unwrap(), b"High", "seed {seed}");
    }
}

#[test]
fn a_run_is_as_urgent_as_the_most_urgent_of_its_gets() {
    use CommandPri::{High, Low, Normal};
    let scene = Scene::new(1, &Config::default());
    let before = scene.get(|_| {});
    let gets = [Low, High].map(|priority| {
        let ctx = scene.context(|ctx| ctx.set_priority(priority));
        RawGetCommand::new(ctx, b"k".to_vec(), tracker())
    });
    scene.storage.raw_get_run(gets.into(), Succeeds);
    scene.stepper.block_on(before).unwrap();
    scene.stepper.run_until_stalled();
    // One snapshot for the run, taken for its first get.
    let served = scene.served.lock().unwrap();
    let order: Vec<_> = served.iter().map(|read| read.priority).collect();
    assert_eq!(order, [Low, Normal]);
}
