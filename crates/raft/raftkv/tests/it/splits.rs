//! Regions that split while a store is partitioned, and whose parts that store leads later.

use std::sync::Arc;
use std::time::Duration;

use engine_mem::MemEngine;
use engine_traits::Cf;
use futures::future::join_all;
use kv::{Engine as _, Error, LocalRegion, Modify, Snapshot as _, SnapshotContext, WriteData};
use kvproto::metapb::Region;
use raftkv::RaftEngine;
use runtime::Stepper;
use txn_types::Key;

use crate::stores::{Disks, Network, start, with_peers};

pub(crate) const STORES: u64 = 3;

fn encoded(name: &str) -> Key {
    Key::from_encoded(name.into())
}

/// Returns the region that contains `key`, if `store` leads it.
fn led(stepper: &Stepper, store: &RaftEngine<MemEngine>, key: &str) -> Option<Region> {
    let heartbeats = stepper.block_on(store.region_heartbeats(None)).into_iter();
    let mut regions = heartbeats.map(|mut heartbeat| heartbeat.take_region());
    regions.find(|region| {
        let end = region.get_end_key();
        region.get_start_key() <= key.as_bytes() && (end.is_empty() || key.as_bytes() < end)
    })
}

pub(crate) fn context(region: &Region, store_id: u64) -> kvproto::kvrpcpb::Context {
    let mut peers = region.get_peers().iter();
    let peer = peers.find(|peer| peer.get_store_id() == store_id).unwrap();
    let local = LocalRegion {
        region: region.clone(),
        store_id,
        peer: peer.clone(),
    };
    local.context()
}

/// Starts three stores that all have a peer of the first region.
pub(crate) fn three() -> (Stepper, Arc<Network>) {
    three_on(Network::default())
}

pub(crate) fn three_on(network: Network) -> (Stepper, Arc<Network>) {
    let stepper = Stepper::new(1);
    let network = Arc::new(network);
    let region = with_peers(LocalRegion::all_keys(2, 1, 3).region, &[(12, 2), (13, 3)]);
    for store_id in 1..=STORES {
        start(&stepper, &network, store_id, Disks::with(&region));
    }
    (stepper, network)
}

/// Makes a store the leader of the region that contains `key`.
pub(crate) fn lead(stepper: &Stepper, network: &Network, store_id: u64, key: &str) -> Region {
    for _ in 0..600 {
        let stores = network.stores.lock().clone();
        for (id, store) in &stores {
            let Some(region) = led(stepper, &store.engine, key) else {
                continue;
            };
            if *id == store_id {
                return region;
            }
            let peer = context(&region, store_id).take_peer().get_id();
            let _ = stepper.block_on(store.engine.transfer_leader(region.get_id(), peer));
        }
        stepper.advance(Duration::from_millis(500));
    }
    panic!("store {store_id} does not lead the region of {key}");
}

/// The store applies both splits in one round. Each part must still get its own in-memory lock
/// table.
#[test]
fn partitioned_store_leads_all_parts_after_missed_splits() {
    let (stepper, network) = three();
    lead(&stepper, &network, 1, "a");
    let first = network.engine(1);
    let partitioned = network.stores.lock().remove(&2).unwrap();
    for key in ["d", "q"] {
        let region = led(&stepper, &first, key).unwrap();
        let split = first.split_region(context(&region, 1), vec![encoded(key)]);
        stepper.block_on(split).unwrap();
        stepper.advance(Duration::from_secs(2));
    }
    network.stores.lock().insert(2, partitioned.clone());
    stepper.advance(Duration::from_secs(5));
    let parts = ["a", "e", "r"].map(|key| lead(&stepper, &network, 2, key));
    let reads = parts.iter().map(|region| {
        let view = SnapshotContext::new(context(region, 2));
        partitioned.engine.async_snapshot(view)
    });
    for (snapshot, region) in stepper.block_on(join_all(reads)).into_iter().zip(&parts) {
        let snapshot = snapshot.unwrap();
        let key = encoded(if region.get_start_key().is_empty() {
            "a"
        } else {
            "r"
        });
        let locks = snapshot.memory_locks().unwrap();
        let found = locks.get(&key).map_err(|error: Error| error.to_string());
        assert_eq!(found.map(|lock| lock.is_none()), Ok(true), "{region:?}");
    }
}

#[test]
fn flashback_is_prepared_again_after_another_part_has_finished_it() {
    let (stepper, network) = three();
    let engine = network.engine(1);
    let context_at = |key| context(&lead(&stepper, &network, 1, key), 1);

    let split = engine.split_region(context_at("a"), vec![Key::from_raw(b"m")]);
    stepper.block_on(split).unwrap();

    let start_ts = 100.into();
    let prepare = |key| stepper.block_on(engine.prepare_flashback(context_at(key), start_ts));
    prepare("a").unwrap();
    prepare("z").unwrap();

    let finish = engine.finish_flashback(context_at("a"), start_ts);
    stepper.block_on(finish).unwrap();

    // A client does this if the flashback's lock is lost. The region could never leave otherwise.
    prepare("z").unwrap();
    prepare("a").unwrap_err();
}

#[test]
fn split_keys_among_the_versions_of_a_key_are_rounded_down_to_it() {
    let (stepper, network) = three();
    let region = lead(&stepper, &network, 1, "a");

    let user_key = Key::from_raw(b"m");
    let version = user_key.clone().append_ts(7.into());
    let successor = Key::from_encoded([user_key.as_encoded(), b"\0".as_slice()].concat());

    // No transaction has written the key with which this raw key begins.
    let raw_key = Key::from_encoded([Key::from_raw(b"x").as_encoded(), b"1".as_slice()].concat());

    let engine = network.engine(1);
    let record = Modify::Put(Cf::Write, version.clone(), b"record".to_vec());
    let written = kv::write(&engine, context(&region, 1), WriteData::new(vec![record]));
    stepper.block_on(written).unwrap();

    let split_keys = vec![version, successor, raw_key.clone()];
    let split = engine.split_region(context(&region, 1), split_keys);
    let parts = stepper.block_on(split).unwrap();

    let starts: Vec<&[u8]> = parts.iter().map(Region::get_start_key).collect();
    let expected: [&[u8]; 3] = [b"", user_key.as_encoded(), raw_key.as_encoded()];
    assert_eq!(starts, expected);
}

#[test]
fn split_beyond_a_limit_is_rejected_and_names_it() {
    let (stepper, network) = three();
    let region = lead(&stepper, &network, 1, "a");
    let engine = network.engine(1);
    engine.set_max_key_size(16);
    let split = |keys| stepper.block_on(engine.split_region(context(&region, 1), keys));

    let long_key = vec![Key::from_raw(&[b'k'; 24])];
    let numbers = 0..=txn_types::split_keys::COUNT_MAX;
    let many_keys: Vec<Key> = numbers.map(|number| encoded(&number.to_string())).collect();

    for (keys, limit) in [(long_key, "storage.max-key-size"), (many_keys, "10240")] {
        let Err(Error::Region(error)) = split(keys) else {
            panic!("a split beyond {limit} got no region error");
        };
        assert!(error.has_raft_entry_too_large(), "{error:?}");
        assert!(error.get_message().contains(limit), "{error:?}");
    }

    // The epoch is unchanged, or this split would fail.
    let parts = split(vec![Key::from_raw(&[b'k'; 16])]).unwrap();
    assert_eq!(parts.len(), 2);
}
