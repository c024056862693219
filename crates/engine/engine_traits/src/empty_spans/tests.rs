//! The races between a scan and a write, and the bounds on memory. The tests of `mvcc` compare
//! whole scans with a model.

use super::changes::LOG_BYTES_MAX;
use super::span_map::MAP_BYTES_MAX;
use super::*;
use crate::Cf;

const TS: u64 = 100;

/// The user keys are the numbers below this.
const KEYS: u32 = 10_000_000;

fn key(number: u32) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

fn change_of(numbers: &[u32]) -> BatchChanges {
    let mut keys = BatchChanges::default();

    for number in numbers {
        let entry = [key(*number), vec![0xf0; 8]].concat();
        keys.add(Cf::Write, &entry, &entry);
    }
    keys
}

fn write(spans: &EmptySpans, numbers: &[u32], sequence: u64) {
    spans.track_write(change_of(numbers), || (), || sequence);
}

fn report(spans: SnapshotSpans<'_>, numbers: Range<u32>, ts: u64) {
    let cost = numbers.len() as u64;

    spans.report(&key(numbers.start)..&key(numbers.end), ts, cost);
}

/// Returns the keys that a scan skips.
fn skipped(spans: SnapshotSpans<'_>, ts: u64) -> Vec<(u32, u32)> {
    // A longer bound lies after the versions of its key.
    let first_from = |bound: &[u8]| {
        let (number, rest) = bound.split_first_chunk().unwrap();
        u32::from_be_bytes(*number) + u32::from(!rest.is_empty())
    };

    let found = spans.find(&key(0)..&key(KEYS), ts, ScanFrom::Start);
    Vec::from_iter(
        found
            .iter()
            .map(|span| (first_from(&span.start), first_from(&span.end))),
    )
}

#[test]
fn span_serves_no_older_snapshot_or_timestamp() {
    let spans = EmptySpans::default();
    report(spans.at(5), 10..20, TS);

    assert_eq!(skipped(spans.at(5), TS), [(10, 20)]);
    assert_eq!(skipped(spans.at(4), TS), []);
    assert_eq!(skipped(spans.at(5), TS - 1), []);
}

#[test]
fn write_leaves_the_span_before_it_is_visible() {
    let spans = EmptySpans::default();
    report(spans.at(5), 10..20, TS);

    let scan_meanwhile = || skipped(spans.at(6), TS);
    let found = spans.track_write(change_of(&[3, 14, 12, 20]), scan_meanwhile, || 6);

    assert_eq!(found, [(10, 12), (15, 20)]);
}

#[test]
fn report_excludes_a_write_in_flight() {
    let spans = EmptySpans::default();

    spans.track_write(change_of(&[12]), || report(spans.at(5), 10..20, TS), || 6);

    assert_eq!(skipped(spans.at(6), TS), [(10, 12), (13, 20)]);
}

#[test]
fn report_excludes_only_the_writes_after_its_snapshot() {
    let spans = EmptySpans::default();
    write(&spans, &[11], 5);
    write(&spans, &[17], 6);

    report(spans.at(5), 10..20, TS);

    assert_eq!(skipped(spans.at(6), TS), [(10, 17), (18, 20)]);
}

#[test]
fn report_is_ignored_if_the_log_has_lost_a_write_since_its_snapshot() {
    let spans = EmptySpans::default();
    let others = Vec::from_iter(100..LOG_BYTES_MAX as u32 / 16);
    write(&spans, &[17], 6);
    write(&spans, &others, 7);

    report(spans.at(5), 10..20, TS);
    assert_eq!(skipped(spans.at(7), TS), []);

    report(spans.at(7), 10..17, TS);
    assert_eq!(skipped(spans.at(7), TS), [(10, 17)]);
}

#[test]
fn change_of_files_ends_all_spans_until_the_next_sequence_number() {
    let spans = EmptySpans::default();
    report(spans.at(5), 10..20, TS);

    spans.track_files(|| report(spans.at(5), 30..40, TS), || 5);
    report(spans.at(5), 50..60, TS);
    report(spans.at(6), 70..80, TS);

    assert_eq!(skipped(spans.at(6), TS), [(70, 80)]);
}

#[test]
fn head_of_a_queue_has_few_spans_and_serves_a_scan_that_is_behind() {
    const STEP: u32 = 20;
    const DELETED: u32 = 200_000;
    let spans = EmptySpans::default();

    // Each deletion takes one sequence number and one timestamp.
    for head in (STEP..=DELETED).step_by(STEP as usize) {
        let now = u64::from(head);
        spans.at(now).report(&key(0)..&key(head), now, STEP.into());
    }
    assert!(spans.state.read().spans.len() < 30);

    for behind in [0, 100, 1000, 10_000] {
        let then = u64::from(DELETED - behind);
        let [(0, end)] = skipped(spans.at(then), then)[..] else {
            panic!("no span begins at the first key");
        };

        assert!(DELETED - end <= 6 * behind, "{behind} behind: {end}");
    }
}

#[test]
fn full_map_keeps_the_span_that_is_in_use() {
    let spans = EmptySpans::default();
    report(spans.at(1), 0..2, TS);

    for number in 1..MAP_BYTES_MAX as u32 / 100 {
        let snapshot = spans.at(number.into());
        report(snapshot, 4 * number..4 * number + 2, TS);

        assert_eq!(snapshot.find(&key(0)..&key(1), TS, ScanFrom::End).len(), 1);
    }

    assert!(spans.state.read().spans.len() < MAP_BYTES_MAX / 160);
}
