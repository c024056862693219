//! Runs the `kv::Engine` conformance suite on one store and on three.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use engine_mem::MemEngine;
use kv::{Engine as _, Error, LocalRegion, SnapshotContext, conformance};
use raftkv::RaftEngine;
use runtime::Stepper;

use crate::stores::{Disks, Network, start, with_peers};

fn single_store(stepper: &Stepper, disks: Disks) -> RaftEngine<MemEngine> {
    start(stepper, &Arc::new(Network::default()), 1, disks)
}

#[test]
fn one_store_conforms() {
    conformance::run_all(|stepper, region| single_store(stepper, Disks::with(&region.region)));
}

#[test]
fn one_store_conforms_when_it_crashes() {
    let disks = RefCell::new(Disks::default());
    conformance::run_crash(
        |stepper, region| {
            *disks.borrow_mut() = Disks::with(&region.region);
            single_store(stepper, disks.borrow().clone())
        },
        |stepper, _| single_store(stepper, disks.borrow().crash(stepper.seed())),
    );
}

/// Peer and store ids of the replicas other than the suite's own.
const OTHERS: [(u64, u64); 2] = [(4, 2), (5, 3)];

/// Starts three stores and makes the first the leader. They can communicate while `network` is
/// alive.
fn three(stepper: &Stepper, region: &LocalRegion, network: &Arc<Network>) -> RaftEngine<MemEngine> {
    let replicated = with_peers(region.region.clone(), &OTHERS);
    for store_id in 1..=3 {
        start(stepper, network, store_id, Disks::with(&replicated));
    }
    let first = network.engine(1);
    lead(stepper, network, region, 3);
    first
}

/// Transfers the leadership to `peer_id` and waits until it is the leader.
fn lead(stepper: &Stepper, network: &Network, region: &LocalRegion, peer_id: u64) {
    for _ in 0..600 {
        stepper.advance(Duration::from_millis(500));
        let stores: Vec<_> = network.stores.lock().values().cloned().collect();
        for store in stores {
            let _ = stepper.block_on(
                store
                    .engine
                    .transfer_leader(region.region.get_id(), peer_id),
            );
        }
        stepper.advance(Duration::from_millis(500));
        if leader(stepper, network, region) == Some(peer_id) {
            return;
        }
    }
    panic!("peer {peer_id} did not become the leader");
}

/// Returns the leader as known to the first store.
fn leader(stepper: &Stepper, network: &Network, region: &LocalRegion) -> Option<u64> {
    let first = network.engine(1);
    let view = SnapshotContext::new(region.context());
    match stepper.block_on(first.async_snapshot(view)) {
        Ok(_) => Some(region.peer.get_id()),
        Err(Error::Region(error)) if error.get_not_leader().has_leader() => {
            Some(error.get_not_leader().get_leader().get_id())
        }
        Err(_) => None,
    }
}

#[test]
fn three_stores_conform() {
    let networks = RefCell::new(Vec::new());
    conformance::run_all(|stepper, region| {
        let network = Arc::new(Network::default());
        networks.borrow_mut().push(network.clone());
        three(stepper, region, &network)
    });
}

#[test]
fn engine_conforms_across_leader_transfers() {
    let network = Arc::new(Network::default());
    conformance::run_elections(
        |stepper, region| three(stepper, region, &network),
        |stepper, _, region| lead(stepper, &network, region, 4),
        |stepper, _, region| lead(stepper, &network, region, 3),
    );
}
