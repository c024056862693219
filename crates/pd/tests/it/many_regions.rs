//! A PD that starts with more regions than it loads before it serves.

use std::sync::Arc;

use futures::FutureExt as _;
use pd::change::Change;
use pd::meta_store::{EngineMetaStore, MetaBatch, MetaStore as _};
use pd::regions::RegionInfo;
use pd::{PdConfig, PdInstance};
use runtime::Stepper;

use crate::world::{World, region};

/// PD loads 16,384 regions before it serves, and the others in pages with a pause before each.
const LAST_REGION_ID: u64 = 20_000;

fn store_regions(world: &World) {
    let key = |id: u64| format!("{id:05}");

    let mut batch = MetaBatch::default();
    for id in 2..=LAST_REGION_ID {
        let region = RegionInfo::new(region(id, &key(id), &key(id + 1), 2));
        Change::RegionPut(Box::new(region))
            .encode(&mut batch)
            .unwrap();
    }
    EngineMetaStore::new(world.engine.clone())
        .write(batch)
        .unwrap();
}

/// A leader that loads all regions first is deposed during that load, and so is each successor.
#[test]
fn new_leader_serves_timestamps_before_it_has_loaded_the_regions() {
    let mut world = World::bootstrapped();
    world.stop();
    store_regions(&world);

    let stepper = Stepper::new(1);
    let runtime = stepper.runtime();
    let store = Arc::new(EngineMetaStore::new(world.engine.clone()));

    let config = PdConfig::default();
    let pd = stepper.block_on(PdInstance::start_shared(&config, store, &runtime));
    let pd = Arc::new(pd.unwrap());

    // The health report waits for all regions.
    let request_report = || {
        let pd = pd.clone();
        runtime.spawner.spawn(async move { pd.health().await })
    };
    let mut report = request_report();

    // Virtual time stands still here, so the pause before the next page does not end.
    for _ in 0..10 {
        stepper.block_on(pd.timestamp()).unwrap();
        stepper.run_until_stalled();
        assert!((&mut report).now_or_never().is_none());
    }
    stepper.block_on(report).unwrap().unwrap();

    // It waits for nothing else.
    let report = request_report();
    stepper.run_until_stalled();
    assert!(report.now_or_never().is_some());
    stepper.shutdown();
}
