//! The gaps of one subscription whose ranges the log backup has yet to copy. No IO.
//!
//! A copy is taken once the gap has ended and all commits up to its end are applied. Until the copy
//! is complete, the resolved timestamp stays below the gap. So if the subscription ends first, the
//! next one finds the gap again.

use cluster_control::internal::gap_records::Gap;
use txn_types::TimeStamp;

use crate::event::{Event, RangeRead, ReadPurpose};

struct Entry {
    /// The start under which the gap was announced, and its end will be.
    announced_at: TimeStamp,
    gap: Gap,
    complete_until: TimeStamp,
    /// The latest start of the gaps that overlap it. A copy shows the effects of them all.
    valid_from: TimeStamp,
}

impl Entry {
    fn event(&self) -> Event {
        Event::Gap {
            gap: self.gap.clone(),
            complete_until: self.complete_until,
        }
    }
}

#[derive(Default)]
pub(crate) struct Uncopied(Vec<Entry>);

impl Uncopied {
    /// Notes the start or the end of a gap. The consumer has all commits up to `delivered_until`.
    pub(crate) fn add(&mut self, gap: Gap, delivered_until: TimeStamp) -> Event {
        let is_same = |entry: &&mut Entry| {
            entry.announced_at == gap.ts && entry.gap.range == gap.range && entry.gap.end.is_none()
        };
        if let Some(entry) = self.0.iter_mut().find(is_same) {
            entry.gap.end = gap.end.map(|end| end.max(entry.gap.ts));
            return entry.event();
        }

        // The log may have offered the times up to there already, and GC may have passed them.
        let ts = gap.ts.max(delivered_until.next());
        let mut added = Entry {
            announced_at: gap.ts,
            gap: Gap {
                range: gap.range,
                ts,
                end: gap.end.map(|end| end.max(ts)),
            },
            complete_until: delivered_until,
            valid_from: ts,
        };

        for other in &mut self.0 {
            if other.gap.within(&added.gap.range).is_some() {
                other.valid_from = other.valid_from.max(ts);
                added.valid_from = added.valid_from.max(other.gap.ts);
                added.complete_until = added.complete_until.min(other.complete_until);
            }
        }

        let event = added.event();
        self.0.push(added);
        event
    }

    /// Returns the highest resolved timestamp that the consumer may get, if there is a limit.
    pub(crate) fn limit(&self) -> Option<TimeStamp> {
        self.0.iter().map(|entry| entry.gap.ts.prev()).min()
    }

    /// Returns the next copy, if all commits up to `resolved_ts` are applied.
    pub(crate) fn due(&self, resolved_ts: TimeStamp) -> Option<RangeRead> {
        let entry = self.0.first()?;

        Some(RangeRead {
            purpose: ReadPurpose::Copy,
            range: entry.gap.range.clone(),
            from: entry.valid_from,
            until: entry.gap.end.filter(|end| *end <= resolved_ts)?,
        })
    }

    /// Ends that copy, and returns from when it is valid. Further gaps may have begun meanwhile.
    pub(crate) fn finish(&mut self) -> TimeStamp {
        self.0.remove(0).valid_from
    }
}

#[cfg(test)]
mod tests {
    use txn_types::KeyRange;

    use super::*;

    fn gap(prefix: &[u8], ts: u64, end: Option<u64>) -> Gap {
        Gap {
            range: KeyRange::with_prefix(prefix),
            ts: ts.into(),
            end: end.map(TimeStamp::new),
        }
    }

    #[test]
    fn copy_waits_for_the_end_and_holds_the_resolved_timestamp() {
        let mut uncopied = Uncopied::default();

        uncopied.add(gap(b"a", 10, None), 9.into());
        assert!(uncopied.due(100.into()).is_none());

        uncopied.add(gap(b"a", 10, Some(20)), 9.into());
        assert!(uncopied.due(19.into()).is_none());
        assert_eq!(uncopied.due(20.into()).unwrap().until, 20.into());

        assert_eq!(uncopied.limit(), Some(9.into()));
        assert_eq!(uncopied.finish(), 10.into());
        assert_eq!(uncopied.limit(), None);
    }

    #[test]
    fn only_an_overlapping_gap_delays_the_validity_of_a_copy() {
        let mut uncopied = Uncopied::default();

        uncopied.add(gap(b"a", 10, Some(20)), 9.into());
        uncopied.add(gap(b"ab", 30, None), 29.into());
        uncopied.add(gap(b"b", 40, None), 29.into());

        assert_eq!(uncopied.finish(), 30.into());
    }
}
