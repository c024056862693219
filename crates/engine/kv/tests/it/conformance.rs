//! Runs the conformance suite on the local engine, plus checks of region bounds that need access to
//! the underlying engine.

use std::sync::Arc;

use engine_mem::MemEngine;
use engine_traits::{Cf, KvEngine as _, Peekable as _, WriteBatch as _, WriteOptions};
use kv::{Config, LocalEngine, LocalRegion, Modify, WriteData, conformance};
use runtime::Stepper;
use txn_types::Key;

use crate::fixture::key;

fn over(stepper: &Stepper, disk: MemEngine, region: &LocalRegion) -> LocalEngine<MemEngine> {
    let on_fatal = Arc::new(|reason: &str| panic!("{reason}"));
    let runtime = stepper.runtime();
    LocalEngine::new(disk, region.clone(), &runtime, Config::default(), on_fatal)
}

/// Creates an engine on a store that has data on both sides of the region.
fn make(stepper: &Stepper, region: &LocalRegion) -> LocalEngine<MemEngine> {
    let disk = MemEngine::new();
    let mut batch = disk.write_batch();
    for key in conformance::keys_outside_region() {
        for cf in Cf::DATA {
            batch.put(cf, &keys::data_key(key.as_encoded()), b"of another region");
        }
    }
    disk.write(batch, &WriteOptions::SYNCED).unwrap();
    over(stepper, disk, region)
}

#[test]
fn conforms() {
    conformance::run_all(make);
}

#[test]
fn conforms_when_it_crashes() {
    conformance::run_crash(make, |stepper, engine| {
        let disk = engine.kv_engine().crash_torn(stepper.seed());
        over(stepper, disk, engine.region())
    });
}

#[test]
fn unbounded_delete_range_stops_at_the_region_end() {
    let stepper = Stepper::new(1);
    let mut region = LocalRegion::all_keys(2, 1, 3);
    region.region.set_start_key(key("d").into_encoded());
    region.region.set_end_key(key("n").into_encoded());
    let engine = make(&stepper, &region);
    let deletions = Cf::DATA.map(|cf| {
        let open = Key::from_encoded(Vec::new());
        Modify::DeleteRange(cf, key("d"), open)
    });
    let deletion = WriteData::new(deletions.into());
    stepper
        .block_on(kv::write(&engine, region.context(), deletion))
        .unwrap();
    for key in conformance::keys_outside_region() {
        let there = |cf| {
            engine
                .kv_engine()
                .get(cf, &keys::data_key(key.as_encoded()))
        };
        assert!(
            Cf::DATA
                .map(there)
                .iter()
                .all(|found| found.as_ref().unwrap().is_some())
        );
    }
}
