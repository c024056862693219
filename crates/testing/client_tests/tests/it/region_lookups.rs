//! The load that many concurrent calls put on PD.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;

use crate::world::{Delivery, TIMEOUT, World};

const CALLS: usize = 1_000;

fn key(number: usize) -> String {
    format!("{number:03}")
}

fn lookups(world: &World) -> u64 {
    world.pd.region_lookups.load(Ordering::Relaxed)
}

#[test]
fn calls_share_the_lookup_of_their_region() {
    let world = World::new(1, &["500"]);
    let raw = world.client().raw();

    let puts = (0..CALLS).map(|number| raw.put(key(number), "v"));
    let results = world.run(join_all(puts));

    assert!(results.iter().all(Result::is_ok));

    // Until PD has responded, eight lookups may turn out to be for the same region.
    assert!(lookups(&world) <= 2 * 8, "{}", lookups(&world));
}

#[test]
fn overdue_requests_share_the_checks_of_their_leader() {
    let world = World::new(1, &[]);
    let raw = world.client_with(|_| Delivery::Hangs).raw();

    let gets = (0..CALLS).map(|number| {
        let start = world.sleep(Duration::from_millis(number as u64));
        let get = raw.get(key(number));

        start.then(|()| get)
    });
    let results = world.run(join_all(gets));

    assert!(results.iter().all(Result::is_err));

    let lookups_per_second = lookups(&world) / TIMEOUT.as_secs();
    assert_eq!(lookups_per_second, 4);
}

#[test]
fn call_that_is_polled_no_further_holds_up_no_other() {
    let world = World::new(1, &[]);
    let raw = world.client().raw();

    let mut paused_gets = Vec::from_iter((0..CALLS).map(|number| Box::pin(raw.get(key(number)))));
    for get in &mut paused_gets {
        assert!(get.now_or_never().is_none());
    }

    assert_eq!(world.run(raw.get(key(0))).unwrap(), None);
}
