//! A request whose context names another region, or another state of this one, is rejected by every
//! entry point and changes nothing.

use kvproto_core::{errorpb, kvrpcpb};
use runtime::Stepper;
use txn_types::TimeStamp;

use super::{Subject, key, put, rejected};
use crate::{Engine, LocalRegion, Snapshot as _};

pub(super) fn run<E: Engine>(make: &impl Fn(&Stepper, &LocalRegion) -> E) {
    mismatches_have_their_errors(&Subject::new(make, 1));
    one_term_behind_is_accepted(&Subject::new(make, 2));
}

/// Checks that every entry point rejects the context, and returns the errors.
pub(super) fn rejected_everywhere<E: Engine>(
    subject: &Subject<E>,
    ctx: &kvrpcpb::Context,
    what: &str,
) -> Vec<errorpb::Error> {
    let Subject {
        stepper, engine, ..
    } = subject;
    let ts = TimeStamp::new(10);
    let mut errors = vec![
        rejected(subject.snapshot_as(ctx.clone()), what),
        rejected(subject.write_as(ctx.clone(), put("e", "rejected")), what),
        rejected(
            stepper.block_on(engine.prepare_flashback(ctx.clone(), ts)),
            what,
        ),
        rejected(
            stepper.block_on(engine.finish_flashback(ctx.clone(), ts)),
            what,
        ),
        rejected(
            stepper.block_on(engine.split_region(ctx.clone(), vec![key("g")])),
            what,
        ),
    ];
    if let Some(at_once) = engine.memory_snapshot(ctx, ts, None) {
        errors.push(rejected(at_once, what));
    }
    errors
}

fn mismatches_have_their_errors<E: Engine>(subject: &Subject<E>) {
    type Mismatch = (
        &'static str,
        fn(&mut kvrpcpb::Context),
        fn(&errorpb::Error) -> bool,
    );
    let mismatches: [Mismatch; 6] = [
        (
            "another store",
            |ctx| ctx.mut_peer().set_store_id(8),
            |error| error.get_store_not_match().get_actual_store_id() == 1,
        ),
        (
            "another region",
            |ctx| ctx.set_region_id(9),
            |error| error.get_region_not_found().get_region_id() == 9,
        ),
        (
            "another peer",
            |ctx| ctx.mut_peer().set_id(8),
            |error| error.get_mismatch_peer_id().get_store_peer_id() == 3,
        ),
        (
            "an older epoch",
            |ctx| ctx.mut_region_epoch().set_version(6),
            errorpb::Error::has_epoch_not_match,
        ),
        (
            "a later epoch",
            |ctx| ctx.mut_region_epoch().set_version(8),
            errorpb::Error::has_epoch_not_match,
        ),
        (
            "no epoch",
            kvrpcpb::Context::clear_region_epoch,
            errorpb::Error::has_epoch_not_match,
        ),
    ];
    for (what, spoil, is_meant) in mismatches {
        let mut ctx = subject.context();
        spoil(&mut ctx);
        for error in rejected_everywhere(subject, &ctx, what) {
            assert!(is_meant(&error), "{what}: {error:?}");
            if error.has_epoch_not_match() {
                // The client updates its region cache from these.
                let current = error.get_epoch_not_match().get_current_regions();
                let is_this = |region: &kvproto_core::metapb::Region| region.get_id() == 2;
                assert!(current.iter().any(is_this), "{what}: {error:?}");
            }
        }
    }
    assert_eq!(subject.get(engine_traits::Cf::Default, "e"), None);
    subject.write(put("e", "v")).unwrap();
}

fn one_term_behind_is_accepted<E: Engine>(subject: &Subject<E>) {
    let Some(term) = subject.snapshot().term() else {
        return;
    };
    let with_term = |term| {
        let mut ctx = subject.context();
        ctx.set_term(term);
        ctx
    };
    for in_time in [term.get(), term.get().saturating_sub(1)] {
        subject.write_as(with_term(in_time), put("e", "v")).unwrap();
        assert!(subject.snapshot_as(with_term(in_time)).is_ok());
    }
    if term.get() > 2 {
        let late = with_term(term.get() - 2);
        for error in rejected_everywhere(subject, &late, "two terms behind") {
            assert!(error.has_stale_command(), "{error:?}");
        }
    }
}
