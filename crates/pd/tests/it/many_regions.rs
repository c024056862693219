//! A PD that starts with more regions than it loads before it serves.

use std::time::Duration;

use futures::FutureExt as _;
use kvproto::pdpb;
use pd::change::Change;
use pd::meta_store::{EngineMetaStore, MetaBatch, MetaStore as _};
use pd::regions::RegionInfo;
use runtime::Stepper;

use crate::streams::timestamp;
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

    // While the server's time stands still, the pause before the next page does not end.
    let stepper = Stepper::new(1);
    world.restart_in_virtual_time(&stepper);

    let mut request = pdpb::GetRegionByIDRequest::default();
    request.set_header(world.header());
    request.set_region_id(LAST_REGION_ID);
    let mut lookup = world.pd.get_region_by_id_async(&request).unwrap();

    for _ in 0..10 {
        timestamp(&world);
        assert!((&mut lookup).now_or_never().is_none());
    }

    let response = loop {
        stepper.advance(Duration::from_millis(1));
        timestamp(&world);

        if let Some(response) = (&mut lookup).now_or_never() {
            break response.unwrap();
        }
    };
    assert_eq!(response.get_region().get_id(), LAST_REGION_ID);
}
