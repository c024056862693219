//! Leader changes: a write based on a snapshot of an earlier term is rejected.

use engine_traits::Cf;
use runtime::Stepper;

use super::contexts::rejected_everywhere;
use super::{Subject, key, locks, put, rejected};
use crate::{Engine, LocalRegion, Snapshot, WriteData};

pub(super) fn run<E: Engine>(
    make: &impl Fn(&Stepper, &LocalRegion) -> E,
    depose: &impl Fn(&Stepper, &E, &LocalRegion),
    elect: &impl Fn(&Stepper, &E, &LocalRegion),
) {
    let subject = Subject::new(make, 1);
    let Subject {
        stepper,
        engine,
        region,
    } = &subject;
    subject.write(put("e", "first")).unwrap();
    let before = subject.snapshot();
    let term = before.term().expect("where leaders change there are terms");
    if let Some(locks) = before.memory_locks() {
        assert!(locks.insert(&locks::lock("f")));
    }

    depose(stepper, engine, region);
    for error in rejected_everywhere(&subject, &subject.context(), "a follower") {
        assert!(error.has_not_leader(), "{error:?}");
        assert_eq!(error.get_not_leader().get_region_id(), 2);
    }
    let value = before.get(Cf::Default, &key("e")).unwrap();
    assert_eq!(value.as_deref(), Some(&b"first"[..]));
    // The old view must stop serving locks, because another leader may remove them.
    let assert_blind = || {
        if let Some(locks) = before.memory_locks() {
            let error = rejected(locks.get(&key("f")), "an old view of the locks");
            assert!(error.has_stale_command(), "{error:?}");
            assert!(!locks.insert(&locks::lock("g")));
        }
    };
    assert_blind();

    elect(stepper, engine, region);
    subject.wait_for_leader(&subject.context());
    assert_blind();
    let now = subject.snapshot().term().expect("a term");
    assert!(now > term, "{now} after {term}");
    let in_term = |term, value| WriteData {
        term: Some(term),
        ..put("e", value)
    };
    let error = rejected(
        subject.write(in_term(term, "late")),
        "a write of an old term",
    );
    assert!(error.has_stale_command(), "{error:?}");
    assert_eq!(
        subject.get(Cf::Default, "e").as_deref(),
        Some(&b"first"[..])
    );
    subject.write(in_term(now, "second")).unwrap();
    assert_eq!(
        subject.get(Cf::Default, "e").as_deref(),
        Some(&b"second"[..])
    );
}
