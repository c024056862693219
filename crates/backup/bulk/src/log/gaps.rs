//! The gaps of a log, and the copies that bridge them. No IO.
//!
//! The log of a gap's keys is complete up to some time before it, and again from the time at which
//! copies of all those keys are valid. Usually no timestamp lies between the two.

use std::collections::BTreeMap;

use cluster_control::range_checkpoints::RangeCheckpoints;
use log_format::objects::ChainId;
use log_format::{GapReport, RangeCopy};
use txn_types::{KeyRange, RangeSet, TimeStamp, hull, user_keys_in};

/// A range deletion, an ingest or a recovery around which a log cannot restore some times.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogGap {
    /// When it began.
    pub ts: TimeStamp,
    /// The last time before it that can be restored.
    pub complete_until: TimeStamp,
    /// The first time after it that can be restored from an earlier base, if there is one.
    pub copied_from: Option<TimeStamp>,
    /// The first key that it has changed, with the prefix of its keyspace.
    pub first_key: Vec<u8>,
    /// The keys from the first to the last that it has changed, likewise.
    pub(crate) keys: KeyRange,
    pub(crate) ended_at: u64,
}

/// All reports with one start. They may be of several gaps, because a leader reports each gap that
/// began before its checkpoint as beginning just after it.
#[derive(Default)]
struct ReportedGap {
    /// For each key, how far the log was complete by a leader that saw the gap begin.
    witnessed_until: RangeCheckpoints,
    /// For each key, the latest end that a report names, or zero if none does.
    ends: RangeCheckpoints,
    /// The latest end of any key.
    ended_at: u64,
    /// Its parts within the ranges that matter to the caller, each with what its report claims.
    parts: Vec<(KeyRange, TimeStamp)>,
}

/// A copy whose pieces are all there.
pub(crate) struct WholeCopy {
    pub(crate) chain: ChainId,
    pub(crate) copy: RangeCopy,
}

pub(crate) struct Gaps {
    reports: Vec<GapReport>,
    /// In the order of their ends.
    copies: Vec<WholeCopy>,
}

impl Gaps {
    pub(super) fn new(reports: Vec<GapReport>, mut copies: Vec<WholeCopy>) -> Gaps {
        copies.sort_by_key(|whole| (whole.copy.until, whole.copy.from));
        Gaps { reports, copies }
    }

    pub(super) fn copy_count(&self) -> usize {
        self.copies.len()
    }

    fn copies_until(&self, ts_min: u64) -> &[WholeCopy] {
        let first = self
            .copies
            .partition_point(|whole| whole.copy.until < ts_min);
        &self.copies[first..]
    }

    /// Returns the gaps that cost times in any of the encoded `ranges`, in ascending order.
    pub(crate) fn unbridged_in(&self, ranges: &[KeyRange]) -> Vec<LogGap> {
        let mut by_ts = BTreeMap::<u64, ReportedGap>::new();

        for report in &self.reports {
            let parts = ranges
                .iter()
                .filter_map(|range| range.intersection(&report.range));

            let gap = by_ts.entry(report.ts).or_default();
            let complete_until = report.complete_until.into();
            if report.ended_at == 0 {
                gap.witnessed_until.raise(&report.range, complete_until);
            } else {
                gap.ends
                    .raise(&report.range, report.ended_at.max(report.ts).into());
            }

            gap.ended_at = gap.ended_at.max(report.ended_at).max(report.ts);
            gap.parts.extend(parts.map(|part| (part, complete_until)));
        }

        // Each later leader reports a gap again, with the checkpoint at which it has started. That
        // may have passed commits which the gap has destroyed, so the least one counts.
        let describe = |(ts, gap): (u64, ReportedGap)| {
            let claims = gap.parts.iter();
            let complete_until = claims
                .map(|(part, claimed)| gap.witnessed_until.min_within(part).max(*claimed))
                .min()?;
            let parts: RangeSet = gap.parts.iter().map(|(part, _)| part.clone()).collect();
            let keys = user_keys_in(&parts.ranges().iter().cloned().reduce(hull)?);

            let gap = LogGap {
                ts: ts.into(),
                complete_until: complete_until.min(ts.into()),
                first_key: keys.start.clone(),
                keys,
                copied_from: self.all_copied_from(&parts, &gap),
                ended_at: gap.ended_at,
            };
            let is_bridged = gap
                .copied_from
                .is_some_and(|from| from <= gap.complete_until.next());
            (!is_bridged).then_some(gap)
        };
        by_ts.into_iter().filter_map(describe).collect()
    }

    /// Returns from when all `parts` of a gap have copies that were taken after their own ends.
    fn all_copied_from(&self, parts: &RangeSet, gap: &ReportedGap) -> Option<TimeStamp> {
        let mut from = TimeStamp::zero();

        for (keys, end) in parts.ranges().iter().flat_map(|part| gap.ends.within(part)) {
            let ended_at = if end.is_zero() {
                gap.ended_at
            } else {
                end.into_inner()
            };

            from = from.max(self.copied_from(RangeSet::from_iter([keys]), ended_at)?);
        }
        Some(from)
    }

    /// Returns from when all `keys` have copies that were taken after `ended_at`.
    fn copied_from(&self, mut keys: RangeSet, ended_at: u64) -> Option<TimeStamp> {
        let mut from = 0;

        for WholeCopy { copy, .. } in self.copies_until(ended_at) {
            let rest = keys.without(&RangeSet::from_iter([copy.range.clone()]));
            if rest.ranges() != keys.ranges() {
                from = copy.from.max(from);
                keys = rest;
            }

            if keys.ranges().is_empty() {
                return Some(from.into());
            }
        }
        None
    }

    /// Cuts an encoded range into parts, each with the latest copy since a base that is valid at
    /// `ts`.
    pub(crate) fn copies_at(
        &self,
        range: &KeyRange,
        settled_at: u64,
        ts: TimeStamp,
    ) -> Vec<(KeyRange, Option<&WholeCopy>)> {
        let copies = self.copies_until(settled_at + 1);

        // This keeps the greatest number of each key, and 0 stands for none.
        let mut latest = RangeCheckpoints::default();
        for (rank, WholeCopy { copy, .. }) in (1..).zip(copies) {
            if copy.from <= ts.into_inner()
                && let Some(part) = copy.range.intersection(range)
            {
                latest.raise(&part, TimeStamp::new(rank));
            }
        }

        let copy_of = |rank: TimeStamp| copies.get((rank.into_inner() as usize).checked_sub(1)?);
        let parts = latest.within(range).into_iter();
        parts.map(|(part, rank)| (part, copy_of(rank))).collect()
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    /// The first key, the key after the last, `from` and `until`.
    type Copied = (&'static str, &'static str, u64, u64);

    /// The gap has the keys from `a` to `c`, and lasts from 10 to 20.
    fn gaps(complete_until: u64, copies: &[Copied]) -> Gaps {
        let report = GapReport {
            range: KeyRange::new(b"a", b"c"),
            ts: 10,
            complete_until,
            ended_at: 20,
        };

        let whole = |&(start, end, from, until): &Copied| WholeCopy {
            chain: ChainId {
                began_at: 1.into(),
                store: 1,
            },
            copy: RangeCopy {
                number: until,
                entries: 0,
                range: KeyRange::new(start.as_bytes(), end.as_bytes()),
                from,
                until,
            },
        };
        Gaps::new(vec![report], copies.iter().map(whole).collect())
    }

    #[test_case(9, &[("a", "c", 10, 20)] => None; "bridged")]
    #[test_case(5, &[("a", "c", 10, 20)] => Some((5, Some(10))); "log was behind")]
    #[test_case(9, &[("a", "b", 10, 20), ("b", "c", 30, 35)] => Some((9, Some(30))); "late part")]
    #[test_case(9, &[("a", "b", 10, 20)] => Some((9, None)); "missing part")]
    #[test_case(9, &[("a", "c", 10, 19)] => Some((9, None)); "copy from before the end")]
    fn times_that_a_gap_costs(
        complete_until: u64,
        copies: &[Copied],
    ) -> Option<(u64, Option<u64>)> {
        let gap = gaps(complete_until, copies)
            .unbridged_in(&[KeyRange::default()])
            .pop()?;

        Some((
            gap.complete_until.into_inner(),
            gap.copied_from.map(TimeStamp::into_inner),
        ))
    }

    #[test_case(20 => 5; "a later checkpoint proves nothing")]
    #[test_case(0 => 8; "a leader saw the gap begin")]
    fn second_report_raises_the_first(ended_at: u64) -> u64 {
        let mut gaps = gaps(5, &[]);
        gaps.reports.push(GapReport {
            complete_until: 8,
            ended_at,
            ..gaps.reports[0].clone()
        });

        let unbridged = gaps.unbridged_in(&[KeyRange::default()]);
        unbridged[0].complete_until.into_inner()
    }

    /// A leader reports all gaps that began before its checkpoint with the same start.
    #[test_case(30 => true; "each is copied after its own end")]
    #[test_case(29 => false; "the later one is copied too early")]
    fn gaps_with_one_start_are_bridged_apart(second_copied_until: u64) -> bool {
        let mut gaps = gaps(
            9,
            &[("a", "c", 10, 20), ("x", "z", 10, second_copied_until)],
        );
        gaps.reports.push(GapReport {
            range: KeyRange::new(b"x", b"z"),
            ended_at: 30,
            ..gaps.reports[0].clone()
        });

        gaps.unbridged_in(&[KeyRange::default()]).is_empty()
    }

    #[test]
    fn part_without_an_end_needs_a_copy_from_after_the_other_parts() {
        let mut gaps = gaps(9, &[("a", "c", 10, 20), ("c", "d", 10, 15)]);
        gaps.reports.push(GapReport {
            range: KeyRange::new(b"c", b"d"),
            ended_at: 0,
            ..gaps.reports[0].clone()
        });

        assert_eq!(
            gaps.unbridged_in(&[KeyRange::default()])[0].copied_from,
            None
        );
    }

    #[test_case(9 => vec![None])]
    #[test_case(29 => vec![Some(20)])]
    #[test_case(30 => vec![Some(20), Some(35)])]
    fn latest_valid_copy_counts(ts: u64) -> Vec<Option<u64>> {
        let gaps = gaps(9, &[("b", "c", 30, 35), ("a", "c", 10, 20)]);

        let parts = gaps.copies_at(&KeyRange::new(b"a", b"c"), 1, ts.into());
        parts
            .iter()
            .map(|(_, whole)| whole.map(|whole| whole.copy.until))
            .collect()
    }
}
