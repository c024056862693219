//! One rule of the protocol at a time.

use std::time::Duration;

use liveness::{Answer, Beat, Liveness, PROMISE_MAX, Settings};
use runtime::{Instant, VirtualClock};

const MS: Duration = Duration::from_millis(1);

fn store(id: u64) -> Liveness {
    let store = Liveness::new(id, 100 + id, Settings::default());
    store.ask_only(&[1, 2, 3]);
    store
}

/// Store 1 asks store 2 at this time, and has its answer at once.
fn ask(one: &Liveness, two: &Liveness, now: Instant) -> Answer {
    let beat = one.beat(2);
    let answer = two.heard(&beat, now);
    one.answered(2, beat.number, now, answer);
    answer
}

/// Whether the store keeps its promise to store 1 at this time.
fn keeps(store: &Liveness, promise: Answer, now: Instant) -> bool {
    store.expire(now);
    store.keeps(1, promise)
}

#[test]
fn support_lasts_as_long_as_it_is_renewed() {
    let (one, two, start) = (store(1), store(2), VirtualClock::new().now());
    let promise = ask(&one, &two, start);
    let backer = one.backer(2, promise).unwrap();
    assert_eq!(ask(&one, &two, start + MS * 400), promise);
    assert!(backer.held_at(start + MS * 800));
    assert!(!backer.held_at(start + MS * 840), "less than was promised");
    assert!(keeps(&two, promise, start + MS * 849));
    assert!(!keeps(&two, promise, start + MS * 850));
    assert_eq!(
        two.news().given_up.into_iter().collect::<Vec<_>>(),
        [(1, 101)]
    );
}

#[test]
fn what_has_run_out_does_not_come_back() {
    let (one, two, start) = (store(1), store(2), VirtualClock::new().now());
    let first = ask(&one, &two, start);
    let backer = one.backer(2, first).unwrap();
    // The clock was read before: somebody else has noticed the end meanwhile.
    assert!(!keeps(&two, first, start + MS * 451));
    let second = ask(&one, &two, start + MS * 449);
    assert_ne!(first, second);
    assert!(backer.is_over());
    assert!(!backer.held_at(start + MS * 449));
    assert!(one.backer(2, first).is_none());
    assert!(!keeps(&two, first, start + MS * 449));
    assert!(keeps(&two, second, start + MS * 449));
}

/// Regions that two stores share may go away and come back.
#[test]
fn a_store_that_is_asked_again_supports_as_before() {
    let (one, two, start) = (store(1), store(2), VirtualClock::new().now());
    for beat in 0..10 {
        ask(&one, &two, start + MS * 100 * beat);
    }
    one.ask_only(&[3]);
    one.ask_only(&[2, 3]);
    let later = start + MS * 5_000;
    let promise = ask(&one, &two, later);
    assert!(keeps(&two, promise, later));
    assert!(one.backer(2, promise).unwrap().held_at(later));
}

#[test]
fn the_next_life_waits_until_nothing_is_promised_to_the_last() {
    let (one, two, start) = (store(1), store(2), VirtualClock::new().now());
    let promise = ask(&one, &two, start);
    let next = Liveness::new(1, 7, Settings::default());
    next.ask_only(&[2]);
    assert_eq!(ask(&next, &two, start + MS * 100).generation, 0);
    assert!(keeps(&two, promise, start + MS * 449));
    let later = ask(&next, &two, start + MS * 450);
    assert_ne!(later.generation, 0);
    // What the last life has still said arrives now.
    let late = one.beat(2);
    assert_eq!(two.heard(&late, start + MS * 500).generation, 0);
    assert!(keeps(&two, later, start + MS * 899));
    assert!(!keeps(&two, later, start + MS * 900));
}

#[test]
fn who_hears_no_answers_loses_support_and_gets_it_back() {
    let (one, two, start) = (store(1), store(2), VirtualClock::new().now());
    let promise = ask(&one, &two, start);
    let heard = |number: u32| {
        two.heard(&one.beat(2), start + MS * 100 * number)
            .generation
    };
    assert_eq!([1, 2, 3, 4, 5].map(heard), [1, 1, 1, 0, 0]);
    assert!(!keeps(&two, promise, start + MS * 750));
    // The first answer that arrives says that it is heard, the next beat says so to the other one.
    assert_eq!(ask(&one, &two, start + MS * 800).generation, 0);
    assert_eq!(ask(&one, &two, start + MS * 900).generation, 2);
}

#[test]
fn nobody_promises_more_than_may_be_forgotten() {
    let (two, start) = (store(2), VirtualClock::new().now());
    let greedy = Beat {
        store_id: 1,
        life: 1,
        number: 1,
        promise: PROMISE_MAX * 60,
        ..Beat::default()
    };
    let promise = two.heard(&greedy, start);
    assert!(keeps(&two, promise, start + (PROMISE_MAX - MS)));
    assert!(!keeps(&two, promise, start + PROMISE_MAX));
    // Neither a repeated beat nor one that goes back changes anything.
    assert_eq!(two.heard(&greedy, start + PROMISE_MAX).generation, 0);
    assert_eq!(two.promised_to(1, 1), None);
}

#[test]
fn others_say_whom_they_have_given_up() {
    let (one, two, three, start) = (store(1), store(2), store(3), VirtualClock::new().now());
    ask(&one, &two, start);
    three.heard(&one.beat(3), start + MS * 50);
    let meet = |now: Instant| {
        two.heard(&three.beat(2), now);
        three.heard(&two.beat(3), now);
    };
    meet(start + MS * 100);
    assert!(!two.has_given_up(3, (1, 101)));
    two.expire(start + MS * 450);
    assert!(two.has_given_up(2, (1, 101)));
    meet(start + MS * 460);
    assert!(!two.has_given_up(3, (1, 101)));
    assert!(three.has_given_up(2, (1, 101)));
    three.expire(start + MS * 500);
    meet(start + MS * 510);
    assert!(two.has_given_up(3, (1, 101)));
    // Of who is silent nobody knows.
    two.expire(start + MS * 2_000);
    assert!(!two.has_given_up(3, (1, 101)));
}

#[test]
fn a_beat_with_a_number_that_lies_does_not_silence_a_store_for_good() {
    let (one, two, start) = (store(1), store(2), VirtualClock::new().now());
    let first = ask(&one, &two, start);
    let lie = Beat {
        number: u64::MAX,
        answered: u64::MAX,
        ..one.beat(2)
    };
    two.heard(&lie, start);
    assert_eq!(ask(&one, &two, start + MS * 100).generation, 0);
    let later = start + PROMISE_MAX * 2;
    let second = ask(&one, &two, later);
    assert!(keeps(&two, second, later));
    assert!(!keeps(&two, first, later));
}
