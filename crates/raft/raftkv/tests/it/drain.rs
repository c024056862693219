//! A store transfers its leaders away before it stops.

use std::time::Duration;

use futures::future::join_all;
use kv::Engine as _;
use raftkv::RaftEngine;
use txn_types::Key;

use crate::splits::{context, lead, three};

#[test]
fn leaders_are_transferred_well_within_an_election_timeout() {
    let (stepper, network) = three();
    let region = lead(&stepper, &network, 1, "a");
    let stores = [1, 2, 3].map(|id| network.engine(id));
    let keys = ["d", "k", "q"].map(|key| Key::from_encoded(key.into()));
    let split = stores[0].split_region(context(&region, 1), keys.to_vec());
    stepper.block_on(split).unwrap();
    stepper.advance(Duration::from_secs(5));
    let led = |index: usize| {
        stepper
            .block_on(stores[index].region_heartbeats(None))
            .len()
    };
    assert_eq!([led(0), led(1), led(2)], [4, 0, 0]);

    let clock = stepper.runtime().clock;
    let began = clock.now();
    assert_eq!(stepper.block_on(stores[0].transfer_all_leaders()), 4);
    assert!(clock.now() - began < Duration::from_secs(1));
    stepper.advance(Duration::from_secs(1));
    assert_eq!(led(0), 0);
    assert_eq!(led(1) + led(2), 4);
    // A store without leaders has nothing to wait for.
    assert_eq!(stepper.block_on(stores[0].transfer_all_leaders()), 0);

    // A stopping store accepts no leaders, and if all stores stop, none of them waits long.
    let all = stores.iter().map(RaftEngine::transfer_all_leaders);
    let began = clock.now();
    assert_eq!(stepper.block_on(join_all(all)), [0; 3]);
    assert!(clock.now() - began < Duration::from_secs(2));
}
