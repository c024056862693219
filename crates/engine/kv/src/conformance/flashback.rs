//! A region in flashback serves only the flashback and reads at older timestamps.

use engine_traits::Cf;
use kvproto_core::errorpb;
use runtime::Stepper;
use txn_types::TimeStamp;

use super::{Subject, put, rejected};
use crate::{Engine, LocalRegion, Result, Snapshot, SnapshotContext, WriteData};

const OLDER: TimeStamp = TimeStamp::new(100);
const NEWER: TimeStamp = TimeStamp::new(200);

pub(super) fn run<E: Engine>(make: &impl Fn(&Stepper, &LocalRegion) -> E) {
    other_requests_are_rejected_until_it_finishes(&Subject::new(make, 1));
    late_duplicates_change_nothing(&Subject::new(make, 2));
}

impl<E: Engine> Subject<E> {
    fn prepare(&self, start_ts: TimeStamp) -> Result<()> {
        let prepared = self.engine.prepare_flashback(self.context(), start_ts);
        self.stepper.block_on(prepared)
    }

    fn finish(&self, start_ts: TimeStamp) -> Result<()> {
        let finished = self.engine.finish_flashback(self.context(), start_ts);
        self.stepper.block_on(finished)
    }

    fn read(&self, start_ts: u64, flashback: bool) -> Result<()> {
        self.view(start_ts, flashback).map(drop)
    }

    fn view(&self, start_ts: u64, flashback: bool) -> Result<E::Snap> {
        let view = SnapshotContext {
            start_ts: start_ts.into(),
            flashback,
            ..SnapshotContext::new(self.context())
        };
        self.stepper.block_on(self.engine.async_snapshot(view))
    }

    /// Returns the flashback start timestamp that a snapshot reports, if the engine supports it.
    fn reported_start_ts(&self) -> Option<TimeStamp> {
        self.view(0, true).unwrap().flashback_start_ts()
    }
}

fn of_flashback(data: WriteData) -> WriteData {
    WriteData {
        flashback: true,
        ..data
    }
}

fn started_at(error: &errorpb::Error) -> u64 {
    assert!(error.has_FlashbackInProgress(), "{error:?}");
    error.get_FlashbackInProgress().get_flashback_start_ts()
}

fn other_requests_are_rejected_until_it_finishes<E: Engine>(subject: &Subject<E>) {
    let unprepared = subject.write(of_flashback(put("e", "v")));
    assert!(rejected(unprepared, "a flashback").has_FlashbackNotPrepared());
    subject.write(put("e", "old")).unwrap();
    // A flashback reads before it prepares the region.
    subject.read(u64::MAX, true).unwrap();
    assert!([None, Some(TimeStamp::zero())].contains(&subject.reported_start_ts()));
    subject.prepare(OLDER).unwrap();
    assert!([None, Some(OLDER)].contains(&subject.reported_start_ts()));
    let ordinary = rejected(subject.write(put("e", "new")), "an ordinary write");
    assert_eq!(started_at(&ordinary), 100);
    subject.write(of_flashback(put("f", "v"))).unwrap();
    for (ts, allowed) in [(0, false), (99, true), (100, false), (u64::MAX, false)] {
        subject.read(ts, true).unwrap();
        let read = subject.read(ts, false);
        if allowed {
            read.unwrap();
        } else {
            assert_eq!(started_at(&rejected(read, "a read")), 100, "at {ts}");
        }
    }
    subject.finish(OLDER).unwrap();
    let late = subject.write(of_flashback(put("e", "late")));
    assert!(rejected(late, "a flashback").has_FlashbackNotPrepared());
    subject.read(u64::MAX, false).unwrap();
    assert!([None, Some(TimeStamp::zero())].contains(&subject.reported_start_ts()));
    assert_eq!(subject.get(Cf::Default, "e").as_deref(), Some(&b"old"[..]));
    subject.write(put("e", "new")).unwrap();
}

fn late_duplicates_change_nothing<E: Engine>(subject: &Subject<E>) {
    subject.finish(OLDER).unwrap();
    for start_ts in [OLDER, OLDER, NEWER] {
        subject.prepare(start_ts).unwrap();
    }
    for late in [subject.finish(OLDER), subject.prepare(OLDER)] {
        assert_eq!(started_at(&rejected(late, "the older one")), 200);
    }
    for start_ts in [NEWER, NEWER, OLDER] {
        subject.finish(start_ts).unwrap();
    }
    for start_ts in [OLDER, NEWER] {
        let late = rejected(subject.prepare(start_ts), "one that has ended");
        assert!(late.has_FlashbackNotPrepared(), "{late:?}");
    }
    subject.write(put("e", "v")).unwrap();
}
