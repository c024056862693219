//! An engine that is behind with its compactions.

use std::sync::Arc;
use std::time::Duration;

use engine_traits::{Backlog, Cf, CfPressure, Peekable as _, WritePressure, WriteStall};
use kv::{LocalRegion, Modify, WriteData};
use raftstore::Config;
use runtime::Stepper;
use txn_types::Key;

use crate::stores::{Disks, Network, start_with, with_peers};

fn with_level0_files(files: u64) -> WritePressure {
    let backlog = |level0_files| Backlog {
        level0_files,
        ..Backlog::default()
    };
    WritePressure {
        cfs: Cf::DATA.map(|cf| CfPressure {
            cf,
            backlog: backlog(files),
            limit: backlog(20),
            mem_table_bytes: 0,
        }),
        held_back: WriteStall::Free,
    }
}

/// An ingest into a full level 0 would stop all writers of the engine.
#[test]
fn snapshot_is_ingested_only_when_level_0_has_room() {
    let region = with_peers(LocalRegion::all_keys(2, 1, 11).region, &[(12, 2), (13, 3)]);
    let (stepper, network) = (Stepper::new(0), Arc::new(Network::default()));
    let config = Config {
        log_max_entries: 10,
        ..Config::default()
    };
    let start = |store_id, disks| start_with(config.clone(), &stepper, &network, store_id, disks);
    let stores = [1, 2].map(|store_id| start(store_id, Disks::with(&region)));
    stepper.advance(Duration::from_secs(60));
    let leader = stores.iter().find(|it| it.leading(2).is_some()).unwrap();
    let key = Key::from_raw(b"k");
    for _ in 0..300 {
        let data = WriteData::new(vec![Modify::Put(Cf::Default, key.clone(), b"v".to_vec())]);
        let written = kv::write(leader, leader.leading(2).unwrap().ctx, data);
        stepper.block_on(written).unwrap();
    }
    stepper.advance(Duration::from_secs(20));

    let disks = Disks::with(&region);
    let engine = disks.engine.clone();
    engine.set_write_pressure(Some(with_level0_files(19)));
    let _lagging = start(3, disks);
    let has_key_after = |seconds| {
        stepper.advance(Duration::from_secs(seconds));
        let found = engine.get(Cf::Default, &keys::data_key(key.as_encoded()));
        found.unwrap().is_some()
    };
    assert!(!has_key_after(30));
    engine.set_write_pressure(Some(with_level0_files(4)));
    assert!(has_key_after(1));
}
