//! Tests of the quota tree.

use std::pin::pin;

use futures::FutureExt as _;

use super::*;
use crate::Stepper;

#[test]
fn reservation_must_fit_into_every_ancestor() {
    let root = Quota::root("process", 100);
    let store = root.child("store", 80);
    let pd = root.child("pd", 50);
    let mut held = store.reserve(70).unwrap();

    let error = held.grow(11).unwrap_err();
    assert_eq!(
        error.to_string(),
        "memory quota `store` exceeded, capacity: 80 bytes"
    );

    let error = pd.reserve(31).unwrap_err();
    assert_eq!(&*error.name, "process");
    assert_eq!((root.used(), store.used(), pd.used()), (70, 70, 0));
    assert_eq!(pd.available(), 30);

    held.shrink(20);
    assert_eq!(pd.reserve(50).unwrap().bytes(), 50);

    drop(held);
    assert_eq!(root.used(), 0);
}

#[test]
fn forced_charge_leaves_no_room_until_it_is_released() {
    let root = Quota::root("process", 100);
    let mut response = root.charge(150);
    assert!(root.reserve(1).is_err());

    response.force_resize(99);
    assert!(root.reserve(1).is_ok());
    assert!(root.reserve(usize::MAX).is_err());
}

#[test]
fn only_reservation_of_a_share_may_exceed_it() {
    let root = Quota::root("process", 100);
    let share = root.share("client", 10);

    let mut large = share.reserve(40).unwrap();
    large.grow(40).unwrap();
    assert_eq!(&*large.grow(40).unwrap_err().name, "process");

    let same_share = root.share("client", 10);
    assert_eq!(&*same_share.reserve(1).unwrap_err().name, "client");
}

#[test]
fn waiter_holds_nothing_and_resumes_after_a_release_in_a_sibling() {
    let root = Quota::root("process", 100);
    let pd = root.child("pd", 100);
    let mut held = root.child("store", 100).reserve(90).unwrap();

    let mut waiting = pin!(pd.reserve_when_free(30));
    assert!(waiting.as_mut().now_or_never().is_none());
    assert_eq!(pd.used(), 0);

    held.shrink(19);
    assert!(waiting.as_mut().now_or_never().is_none());

    held.shrink(1);
    let reservation = waiting.now_or_never().unwrap().unwrap();
    assert_eq!(reservation.bytes(), 30);
}

#[test]
fn waiting_for_more_than_the_capacity_fails_at_once() {
    let root = Quota::root("process", 100);
    let pd = root.child("pd", 200);

    let result = pd.reserve_when_free(101).now_or_never().unwrap();
    assert_eq!(result.unwrap_err().capacity, 100);
}

#[test]
fn growth_of_a_child_wakes_the_task_that_watches_the_root() {
    let stepper = Stepper::new(1);
    let runtime = stepper.runtime();
    let root = Quota::root("process", 100);
    let pd = root.child("pd", 100);

    let watch_root = || {
        let root = root.clone();
        let task = runtime
            .spawner
            .spawn(async move { root.until_used_above(50).await });

        stepper.run_until_stalled();
        Box::pin(task)
    };

    let mut held = pd.reserve(50).unwrap();
    let mut watching = watch_root();
    assert!(watching.as_mut().now_or_never().is_none());

    held.grow(1).unwrap();
    stepper.run_until_stalled();
    assert!(watching.now_or_never().is_some());

    held.shrink(1);
    let watching = watch_root();

    held.force_grow(1);
    stepper.run_until_stalled();
    assert!(watching.now_or_never().is_some());
}

#[test]
fn usage_lists_the_largest_share_first_and_forgets_dropped_ones() {
    let root = Quota::root("process", 100);
    let store = root.child("store", 80);
    let small = store.share("a", 20).charge(5);
    let large = store.share("b", 20).charge(15);

    let usage = root.usage();
    let shares = &usage.children[0].shares;
    assert_eq!(usage.used, 20);
    assert_eq!((shares[0].name.as_str(), shares[0].used), ("b", 15));
    assert_eq!((shares[1].name.as_str(), shares[1].used), ("a", 5));

    drop((small, large));
    assert!(store.node.children.lock().is_empty());
}
