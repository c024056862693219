//! Reads below the GC safe point. The store of these tests serves them, as TiKV does.

use std::sync::atomic::Ordering;

use client::{Error, RejectionKind, StoreKind};
use futures::TryStreamExt as _;

use crate::world::{Delivery, World, put_all};

fn tikv_with_one_key() -> World {
    let mut world = World::new(1, &[]);
    world.store_kind = StoreKind::Tikv;

    world.run(put_all(&world.client(), &["k"], "1"));
    world
}

fn is_below_safe_point<T>(result: &Result<T, Error>) -> bool {
    matches!(
        result,
        Err(Error::Rejected(rejection)) if rejection.kind() == RejectionKind::BelowSafePoint
    )
}

#[test]
fn reads_from_tikv_fail_once_the_safe_point_has_passed_them() {
    let world = tikv_with_one_key();
    let client = world.client();

    let snapshot = world.run(client.snapshot()).unwrap();
    let ts = snapshot.timestamp().into_inner();

    world.pd.safe_point.store(ts, Ordering::Relaxed);
    assert_eq!(world.run(snapshot.get("k")), Ok(Some(b"1".to_vec())));

    world.pd.safe_point.store(ts + 1, Ordering::Relaxed);
    let value = world.run(snapshot.get("k"));
    let values = world.run(snapshot.batch_get(["k"]));
    let first_pair = world.run(snapshot.scan(..).try_next());

    assert!(is_below_safe_point(&value), "{value:?}");
    assert!(is_below_safe_point(&values), "{values:?}");
    assert!(is_below_safe_point(&first_pair), "{first_pair:?}");

    // GC keeps the latest version.
    assert_eq!(world.run(client.get("k")), Ok(Some(b"1".to_vec())));
}

#[test]
fn read_from_tikv_fails_if_the_safe_point_passes_it_in_flight() {
    let world = tikv_with_one_key();

    let pd = world.pd.clone();
    let client = world.client_with(move |_| {
        pd.safe_point
            .store(pd.now().into_inner(), Ordering::Relaxed);
        Delivery::Served
    });

    let snapshot = world.run(client.snapshot()).unwrap();
    let value = world.run(snapshot.get("k"));

    assert!(is_below_safe_point(&value), "{value:?}");
}
