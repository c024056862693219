//! Writes: their events, the order of their modifications, and their term and deadline checks.

use std::num::NonZeroU64;
use std::time::Duration;

use engine_traits::Cf;
use futures::StreamExt as _;
use runtime::Stepper;

use super::{Subject, key, put, rejected};
use crate::{
    Engine, Error, LocalRegion, Modify, Snapshot as _, Subscribed, WriteData, WriteOutcome,
};

pub(super) fn run<E: Engine>(make: &impl Fn(&Stepper, &LocalRegion) -> E) {
    changes_take_place_in_their_order(&Subject::new(make, 1));
    only_subscribed_events_are_sent(&Subject::new(make, 2));
    a_write_needs_no_listener(&Subject::new(make, 3));
    another_term_makes_it_stale(&Subject::new(make, 4));
    after_its_deadline_it_is_not_begun(&Subject::new(make, 5));
}

fn changes_take_place_in_their_order<E: Engine>(subject: &Subject<E>) {
    let put = |cf, name| Modify::Put(cf, key(name), b"v".into());
    let data = WriteData::new(vec![
        put(Cf::Default, "e"),
        put(Cf::Write, "e"),
        Modify::Delete(Cf::Default, key("e")),
        put(Cf::Default, "f"),
        put(Cf::Default, "g"),
        Modify::DeleteRange(Cf::Default, key("f"), key("g")),
        put(Cf::Default, "fa"),
    ]);
    subject.write(data).unwrap();
    for (cf, name, there) in [
        (Cf::Default, "e", false),
        (Cf::Write, "e", true),
        (Cf::Default, "f", false),
        (Cf::Default, "fa", true),
        (Cf::Default, "g", true),
    ] {
        assert_eq!(subject.get(cf, name).is_some(), there, "{cf} {name}");
    }
    subject.write(WriteData::default()).unwrap();
}

fn only_subscribed_events_are_sent<E: Engine>(subject: &Subject<E>) {
    for (proposed, committed) in [(false, false), (true, false), (false, true), (true, true)] {
        let subscribed = Subscribed {
            proposed,
            committed,
        };
        let engine = &subject.engine;
        let events = engine.async_write(subject.context(), put("e", "v"), subscribed);
        let received: Vec<_> = subject.stepper.block_on(events.collect());
        let received: Vec<_> = received.iter().map(|event| format!("{event:?}")).collect();
        let mut expected = vec!["Proposed", "Committed", "Finished(Ok(()))"];
        expected.retain(|stage| match *stage {
            "Proposed" => proposed,
            "Committed" => committed,
            _ => true,
        });
        assert_eq!(received, expected, "{subscribed:?}");
    }
}

fn a_write_needs_no_listener<E: Engine>(subject: &Subject<E>) {
    let engine = &subject.engine;
    drop(engine.async_write(subject.context(), put("e", "v"), Subscribed::default()));
    subject.stepper.advance(Duration::from_secs(1));
    assert_eq!(subject.get(Cf::Default, "e").as_deref(), Some(&b"v"[..]));
}

fn another_term_makes_it_stale<E: Engine>(subject: &Subject<E>) {
    let Some(term) = subject.snapshot().term() else {
        return;
    };
    let in_term = |term: u64, value| WriteData {
        term: NonZeroU64::new(term),
        ..put("e", value)
    };
    subject.write(in_term(term.get(), "now")).unwrap();
    let (before, after) = (term.get() - 1, term.get() + 1);
    for other in [before, after].into_iter().filter(|term| *term > 0) {
        let error = rejected(subject.write(in_term(other, "other")), "another term");
        assert!(error.has_stale_command(), "{error:?}");
    }
    assert_eq!(subject.get(Cf::Default, "e").as_deref(), Some(&b"now"[..]));
}

fn after_its_deadline_it_is_not_begun<E: Engine>(subject: &Subject<E>) {
    let now = subject.stepper.clock().now();
    let until = |deadline, value| WriteData {
        deadline: Some(deadline),
        ..put("e", value)
    };
    let late = subject.write(until(now, "late")).unwrap_err();
    assert!(matches!(late, Error::DeadlineExceeded), "{late}");
    assert_eq!(late.write_outcome(), WriteOutcome::NotWritten);
    assert_eq!(subject.get(Cf::Default, "e"), None);
    let later = subject.stepper.clock().now() + Duration::from_secs(60);
    subject.write(until(later, "in time")).unwrap();
}
