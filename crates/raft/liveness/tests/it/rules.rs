//! One test for each rule of the protocol.

use std::time::Duration;

use liveness::{Heartbeat, HeartbeatResponse, Liveness, SUPPORT_DURATION_MAX, Settings};
use runtime::{Instant, VirtualClock};

const MS: Duration = Duration::from_millis(1);

fn store(id: u64) -> Liveness {
    let store = Liveness::new(id, 100 + id, Settings::default());
    store.request_support_from(&[1, 2, 3]);
    store
}

/// Store 1 sends a heartbeat to store 2 at `now` and gets the response instantly.
fn exchange(one: &Liveness, two: &Liveness, now: Instant) -> HeartbeatResponse {
    let heartbeat = one.next_heartbeat(2);
    let response = two.handle_heartbeat(&heartbeat, now);
    one.handle_response(2, heartbeat.number, now, now, response);
    response
}

/// Returns whether `store` still honours its support for store 1 at `now`.
fn supports_at(store: &Liveness, support: HeartbeatResponse, now: Instant) -> bool {
    store.expire(now);
    store.still_supports(1, support)
}

#[test]
fn support_lasts_as_long_as_it_is_renewed() {
    let (one, two, start) = (store(1), store(2), VirtualClock::new().now());
    let support = exchange(&one, &two, start);
    let supporter = one.supporter(2, support).unwrap();
    assert_eq!(exchange(&one, &two, start + MS * 400), support);
    assert!(supporter.held_at(start + MS * 770));
    assert!(
        !supporter.held_at(start + MS * 780),
        "shorter than the granted support"
    );
    assert!(supports_at(&two, support, start + MS * 849));
    assert!(!supports_at(&two, support, start + MS * 850));
    assert_eq!(
        two.take_changes().given_up.into_iter().collect::<Vec<_>>(),
        [(1, 101)]
    );
}

#[test]
fn expired_support_is_never_revived() {
    let (one, two, start) = (store(1), store(2), VirtualClock::new().now());
    let first = exchange(&one, &two, start);
    let supporter = one.supporter(2, first).unwrap();
    // The clock was read earlier, and another thread has recorded the expiry since.
    assert!(!supports_at(&two, first, start + MS * 451));
    let second = exchange(&one, &two, start + MS * 449);
    assert_ne!(first, second);
    assert!(supporter.is_over());
    assert!(!supporter.held_at(start + MS * 449));
    assert!(one.supporter(2, first).is_none());
    assert!(!supports_at(&two, first, start + MS * 449));
    assert!(supports_at(&two, second, start + MS * 449));
}

#[test]
fn support_that_expired_in_transit_is_not_reported_as_new() {
    let (one, two, start) = (store(1), store(2), VirtualClock::new().now());
    for (sent_at, delay, is_new) in [(start, MS * 450, false), (start + MS * 500, MS * 350, true)] {
        let heartbeat = one.next_heartbeat(2);
        let support = two.handle_heartbeat(&heartbeat, sent_at);
        one.handle_response(2, heartbeat.number, sent_at, sent_at + delay, support);
        assert_eq!(one.supporter(2, support).is_some(), is_new);
        assert_eq!(one.take_changes().changed.contains(&2), is_new);
    }
}

/// Two stores may stop sharing regions and later share some again.
#[test]
fn support_resumes_when_heartbeats_resume() {
    let (one, two, start) = (store(1), store(2), VirtualClock::new().now());
    for heartbeat in 0..10 {
        exchange(&one, &two, start + MS * 100 * heartbeat);
    }
    one.request_support_from(&[3]);
    one.request_support_from(&[2, 3]);
    let later = start + MS * 5_000;
    let support = exchange(&one, &two, later);
    assert!(supports_at(&two, support, later));
    assert!(one.supporter(2, support).unwrap().held_at(later));
}

#[test]
fn new_incarnation_waits_for_the_old_support_to_expire() {
    let (one, two, start) = (store(1), store(2), VirtualClock::new().now());
    let support = exchange(&one, &two, start);
    let next = Liveness::new(1, 7, Settings::default());
    next.request_support_from(&[2]);
    assert_eq!(exchange(&next, &two, start + MS * 100).generation, 0);
    assert!(supports_at(&two, support, start + MS * 449));
    let later = exchange(&next, &two, start + MS * 450);
    assert_ne!(later.generation, 0);
    // A delayed heartbeat of the previous incarnation arrives.
    let late = one.next_heartbeat(2);
    assert_eq!(two.handle_heartbeat(&late, start + MS * 500).generation, 0);
    assert!(supports_at(&two, later, start + MS * 899));
    assert!(!supports_at(&two, later, start + MS * 900));
}

#[test]
fn store_that_gets_no_responses_loses_support_and_regains_it() {
    let (one, two, start) = (store(1), store(2), VirtualClock::new().now());
    let support = exchange(&one, &two, start);
    let generation_at = |number: u32| {
        two.handle_heartbeat(&one.next_heartbeat(2), start + MS * 100 * number)
            .generation
    };
    assert_eq!([1, 2, 3, 4, 5].map(generation_at), [1, 1, 1, 0, 0]);
    assert!(!supports_at(&two, support, start + MS * 750));
    // The first response that gets through grants nothing. The next heartbeat acknowledges it, and
    // is granted support.
    assert_eq!(exchange(&one, &two, start + MS * 800).generation, 0);
    assert_eq!(exchange(&one, &two, start + MS * 900).generation, 2);
}

#[test]
fn support_duration_is_capped() {
    let (two, start) = (store(2), VirtualClock::new().now());
    let greedy = Heartbeat {
        store_id: 1,
        incarnation: 1,
        number: 1,
        support_duration: SUPPORT_DURATION_MAX * 60,
        ..Heartbeat::default()
    };
    let support = two.handle_heartbeat(&greedy, start);
    assert!(supports_at(
        &two,
        support,
        start + (SUPPORT_DURATION_MAX - MS)
    ));
    assert!(!supports_at(&two, support, start + SUPPORT_DURATION_MAX));
    // Neither a duplicate heartbeat nor an older one changes anything.
    assert_eq!(
        two.handle_heartbeat(&greedy, start + SUPPORT_DURATION_MAX)
            .generation,
        0
    );
    assert_eq!(two.support_for(1, 1), None);
}

#[test]
fn heartbeats_report_withdrawn_support() {
    let (one, two, three, start) = (store(1), store(2), store(3), VirtualClock::new().now());
    exchange(&one, &two, start);
    three.handle_heartbeat(&one.next_heartbeat(3), start + MS * 50);
    let meet = |now: Instant| {
        two.handle_heartbeat(&three.next_heartbeat(2), now);
        three.handle_heartbeat(&two.next_heartbeat(3), now);
    };
    meet(start + MS * 100);
    assert!(!two.has_withdrawn_support(3, (1, 101)));
    two.expire(start + MS * 450);
    assert!(two.has_withdrawn_support(2, (1, 101)));
    meet(start + MS * 460);
    assert!(!two.has_withdrawn_support(3, (1, 101)));
    assert!(three.has_withdrawn_support(2, (1, 101)));
    three.expire(start + MS * 500);
    meet(start + MS * 510);
    assert!(two.has_withdrawn_support(3, (1, 101)));
    // The support that a silent store grants is unknown.
    two.expire(start + MS * 2_000);
    assert!(!two.has_withdrawn_support(3, (1, 101)));
}

#[test]
fn bogus_sequence_number_does_not_block_support_forever() {
    let (one, two, start) = (store(1), store(2), VirtualClock::new().now());
    let first = exchange(&one, &two, start);
    let bogus = Heartbeat {
        number: u64::MAX,
        answered: u64::MAX,
        ..one.next_heartbeat(2)
    };
    two.handle_heartbeat(&bogus, start);
    assert_eq!(exchange(&one, &two, start + MS * 100).generation, 0);
    let later = start + SUPPORT_DURATION_MAX * 2;
    let second = exchange(&one, &two, later);
    assert!(supports_at(&two, second, later));
    assert!(!supports_at(&two, first, later));
}

#[test]
fn store_that_has_restarted_without_liveness_is_not_silent() {
    let one = store(1);
    let two = store(2);
    let start = VirtualClock::new().now();

    exchange(&one, &two, start);
    two.expire(start + SUPPORT_DURATION_MAX);
    assert!(two.is_silent(1));

    two.mark_lacks_liveness(1);
    assert!(!two.is_silent(1));
}
