//! The raw calls that a map cannot model: TTLs, compare-and-swap, limits and lost responses.

use std::time::Duration;

use api_version::ApiV1Ttl;
use client::{ColumnFamily, Error, RawClient, StoreKind, Ttl};
use futures::TryStreamExt as _;
use txn_types::Key;

use crate::world::{Delivery, TIMEOUT, World};

#[test]
fn keys_expire_after_their_ttl() {
    let world = World::of::<ApiV1Ttl>(1, &storage::Config::default());
    let raw = world.client().raw();
    let expiring = raw.clone().with_ttl(Duration::from_millis(9500));

    world.run(raw.put("stays", "1")).unwrap();
    world.run(expiring.put("put", "1")).unwrap();
    world
        .run(expiring.batch_put([("batch/1", "1"), ("batch/2", "1")]))
        .unwrap();

    let ttls = || ["stays", "put", "batch/2"].map(|key| world.run(raw.ttl(key)).unwrap());
    let ten_seconds = Some(Ttl::Remaining(Duration::from_secs(10)));
    assert_eq!(ttls(), [Some(Ttl::Forever), ten_seconds, ten_seconds]);

    world.run(world.sleep(Duration::from_secs(11)));
    assert_eq!(ttls(), [Some(Ttl::Forever), None, None]);
}

#[test]
fn ttl_on_a_store_without_ttls_is_rejected() {
    let world = World::new(1, &[]);
    let expiring = world.client().raw().with_ttl(Duration::from_secs(1));

    let error = world.run(expiring.put("k", "1")).unwrap_err();
    assert!(
        matches!(&error, Error::Rejected(rejection) if rejection.message().contains("ttl")),
        "{error:?}"
    );
}

#[test]
fn compare_and_swap_tells_an_empty_value_from_none() {
    let world = World::new(1, &[]);
    let raw = world.client().raw();

    let swap = |expected: Option<&[u8]>, value: &str| {
        let swap = world
            .run(raw.compare_and_swap("k", expected, value))
            .unwrap();
        (swap.is_swapped, swap.previous)
    };

    assert_eq!(swap(Some(b""), "x"), (false, None));
    assert_eq!(swap(None, ""), (true, None));
    assert_eq!(swap(None, "x"), (false, Some(Vec::new())));
    assert_eq!(swap(Some(b""), "x"), (true, Some(Vec::new())));
}

#[test]
fn compare_and_swap_is_resent_only_if_it_was_not_executed() {
    let world = World::new(1, &[]);
    let mut deliveries = [
        Delivery::Served,
        Delivery::NotSent,
        Delivery::Served,
        Delivery::ResponseLost,
    ]
    .into_iter();
    let raw = world
        .client_with(move |_| deliveries.next().unwrap_or(Delivery::Served))
        .raw();

    // The third request meets a stale epoch.
    world.run(raw.get("k")).unwrap();
    world.split(Key::from_encoded(b"f".to_vec()));

    let result = world.run(raw.compare_and_swap("k", None, "1"));
    assert!(matches!(result, Err(Error::Undetermined(_))), "{result:?}");
    assert_eq!(world.run(raw.get("k")).unwrap().unwrap(), b"1");
}

/// Returns a client whose first request has this delivery. The store serves all later ones.
fn client_whose_first_request(world: &World, delivery: Delivery) -> RawClient {
    let mut first = Some(delivery);

    let client = world.client_with(move |_| first.take().unwrap_or(Delivery::Served));
    client.raw()
}

#[test]
fn write_whose_response_is_lost_is_not_repeated() {
    let world = World::new(1, &[]);
    let losing = || client_whose_first_request(&world, Delivery::ResponseLost);

    let results = [
        world.run(losing().put("k", "1")),
        world.run(losing().batch_put([("k", "1")])),
        world.run(losing().delete("k")),
        world.run(losing().delete_range("a".."z")),
    ];

    for result in results {
        assert!(matches!(result, Err(Error::Undetermined(_))), "{result:?}");
    }
}

#[test]
fn lost_put_is_repeated_by_choice() {
    let world = World::new(1, &[]);
    let raw = client_whose_first_request(&world, Delivery::RequestLost).with_repeated_writes();

    assert_eq!(world.run(raw.put("k", "1")), Ok(()));
    assert_eq!(world.run(raw.get("k")), Ok(Some(b"1".to_vec())));
}

#[test]
fn region_not_found_leaves_a_write_in_doubt_only_on_tikv() {
    let mut world = World::new(1, &[]);

    let on_native = client_whose_first_request(&world, Delivery::RegionNotFound);
    assert_eq!(world.run(on_native.put("k", "1")), Ok(()));

    world.store_kind = StoreKind::Tikv;
    let on_tikv = client_whose_first_request(&world, Delivery::RegionNotFound);

    let result = world.run(on_tikv.put("k", "2"));
    assert!(matches!(result, Err(Error::Undetermined(_))), "{result:?}");
}

#[test]
fn write_that_times_out_is_undetermined_only_if_it_was_sent() {
    let world = World::new(1, &[]);

    let unreachable = world.client_with(|_| Delivery::NotSent).raw();
    let result = world.run(unreachable.put("k", "1"));
    assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");

    let hanging = world.client_with(|_| Delivery::Hangs).raw();
    let (result, waited) = world.timed(hanging.put("k", "1"));
    assert!(matches!(result, Err(Error::Undetermined(_))), "{result:?}");
    assert_eq!(waited, TIMEOUT);
}

#[test]
fn reverse_scan_from_above_all_keys_is_empty() {
    let world = World::new(1, &[]);
    let raw = world.client().raw();

    let scan = client::Scan::from(vec![0xff; 10 << 10]..).reverse();
    assert_eq!(world.run(raw.scan(scan).try_next()), Ok(None));
}

#[test]
fn column_families_are_separate() {
    let world = World::new(1, &[]);
    let raw = world.client().raw();
    let other = raw.clone().with_cf(ColumnFamily::Write);

    world.run(other.put("k", "1")).unwrap();
    assert_eq!(world.run(raw.get("k")), Ok(None));
    assert_eq!(
        world
            .run(other.scan(..).try_collect::<Vec<_>>())
            .unwrap()
            .len(),
        1
    );
    assert!(matches!(
        world.run(other.checksum(..)),
        Err(Error::Invalid(_))
    ));
}

#[test]
fn reads_shrink_until_their_response_fits() {
    const VALUE_BYTES: usize = 300 << 10;

    let mut config = storage::Config::default();
    config.max_read_size = online_config::ReadableSize::mb(1);
    let world = World::of::<api_version::ApiV1>(1, &config);
    let raw = world.client().raw();

    let keys: Vec<[u8; 1]> = (1..=20).map(|number| [number]).collect();
    let pairs = keys.iter().map(|key| (key, vec![0; VALUE_BYTES]));
    world.run(raw.batch_put(pairs)).unwrap();

    assert_eq!(world.run(raw.batch_get(&keys)).unwrap().len(), keys.len());
    assert_eq!(
        world
            .run(raw.scan(..).try_collect::<Vec<_>>())
            .unwrap()
            .len(),
        keys.len()
    );
}
