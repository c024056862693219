//! A PD that starts with more regions than it loads before it serves.

use std::sync::Arc;
use std::time::Duration;

use pd::{Error, PdConfig, PdInstance};
use pd_core::change::Change;
use pd_core::regions::RegionInfo;
use pd_etcd::meta_store::{EngineMetaStore, MetaBatch, MetaStore as _};
use runtime::Stepper;

use crate::world::{World, region};

/// PD loads 16,384 regions before it serves, and the others in pages with a pause before each.
const LAST_REGION_ID: u64 = 30_000;
const STORE_ID: u64 = 1;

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
    let pd = pd.unwrap();

    // Whether a store can be removed depends on every region.
    let remove_only_store = || stepper.block_on(pd.decommission(STORE_ID)).unwrap_err();

    stepper.block_on(pd.timestamp()).unwrap();
    assert_eq!(remove_only_store(), Error::Busy);

    stepper.advance(Duration::from_secs(1));
    let rejection = remove_only_store().to_string();
    assert!(rejection.contains("cannot be removed"), "{rejection}");
    stepper.shutdown();
}
