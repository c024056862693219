//! The gaps of one subscription whose ranges the log backup has yet to copy. No IO.
//!
//! A copy is taken once the gap has ended and all its keys have their commits up to then. Until the
//! copy is complete, the resolved timestamp stays below the gap. So if the subscription ends first,
//! the next one finds the gap again.

use cluster_control::gap_records::Gap;
use txn_types::{KeyRange, TimeStamp};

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
pub(crate) struct Uncopied {
    entries: Vec<Entry>,
    /// The latest end of a gap that was copied.
    copied_until: TimeStamp,
}

impl Uncopied {
    /// Notes the start or the end of a gap. The consumer has all commits up to `delivered_until`.
    pub(crate) fn add(&mut self, gap: Gap, delivered_until: TimeStamp) -> Event {
        let is_same = |entry: &&mut Entry| {
            entry.announced_at == gap.ts && entry.gap.range == gap.range && entry.gap.end.is_none()
        };
        if let Some(entry) = self.entries.iter_mut().find(is_same) {
            entry.gap.end = gap.end.map(|end| end.max(entry.gap.ts));
            return entry.event();
        }

        // The log may have offered the times up to there already, and GC may have passed them.
        let ts = gap.ts.max(delivered_until.next());
        let mut added = Entry {
            announced_at: gap.ts,
            gap: Gap {
                ts,
                end: gap.end.map(|end| end.max(ts)),
                ..gap
            },
            complete_until: delivered_until,
            valid_from: ts,
        };

        for other in &mut self.entries {
            if other.gap.within(&added.gap.range).is_some() {
                other.valid_from = other.valid_from.max(ts);
                added.valid_from = added.valid_from.max(other.gap.ts);
                added.complete_until = added.complete_until.min(other.complete_until);
            }
        }

        let event = added.event();
        self.entries.push(added);
        event
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the highest resolved timestamp that the consumer may get, if there is a limit.
    pub(crate) fn limit(&self) -> Option<TimeStamp> {
        self.entries.iter().map(|entry| entry.gap.ts.prev()).min()
    }

    /// Returns whether no gap has changed what a read at `ts` finds.
    pub(crate) fn is_intact_at(&self, ts: TimeStamp) -> bool {
        self.entries.is_empty() && ts >= self.copied_until
    }

    /// Returns the first copy whose range is resolved up to the end of its gap.
    pub(crate) fn due(
        &self,
        is_resolved: impl Fn(&KeyRange, TimeStamp) -> bool,
    ) -> Option<RangeRead> {
        self.entries.iter().find_map(
            |Entry {
                 gap, valid_from, ..
             }| {
                let until = gap.end.filter(|end| is_resolved(&gap.range, *end))?;

                Some(RangeRead {
                    purpose: ReadPurpose::Copy,
                    range: gap.range.clone(),
                    from: *valid_from,
                    until,
                })
            },
        )
    }

    /// Ends that copy, and returns from when it is valid. Further gaps may have begun meanwhile.
    pub(crate) fn finish(&mut self, copy: &RangeRead) -> TimeStamp {
        self.copied_until = self.copied_until.max(copy.until);

        let is_copied =
            |entry: &Entry| entry.gap.range == copy.range && entry.gap.end == Some(copy.until);
        let index = self.entries.iter().position(is_copied);
        self.entries
            .remove(index.expect("a copy has its gap"))
            .valid_from
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gap(prefix: &[u8], ts: u64, end: Option<u64>) -> Gap {
        Gap {
            range: KeyRange::with_prefix(prefix),
            ts: ts.into(),
            end: end.map(TimeStamp::new),
            is_destruction: false,
        }
    }

    fn due_at(uncopied: &Uncopied, resolved_ts: u64) -> Option<RangeRead> {
        uncopied.due(|_, end| end <= resolved_ts.into())
    }

    #[test]
    fn locked_range_delays_no_other_copy() {
        let mut uncopied = Uncopied::default();
        uncopied.add(gap(b"a", 10, Some(20)), 9.into());
        uncopied.add(gap(b"b", 30, Some(40)), 29.into());

        let copy = uncopied.due(|range, _| !range.contains(b"a")).unwrap();
        assert_eq!(uncopied.finish(&copy), 30.into());
        assert_eq!(uncopied.limit(), Some(9.into()));

        uncopied.finish(&due_at(&uncopied, 20).unwrap());
        assert!(!uncopied.is_intact_at(39.into()));
        assert!(uncopied.is_intact_at(40.into()));
    }

    #[test]
    fn copy_waits_for_the_end_and_holds_the_resolved_timestamp() {
        let mut uncopied = Uncopied::default();

        uncopied.add(gap(b"a", 10, None), 9.into());
        assert!(due_at(&uncopied, 100).is_none());

        uncopied.add(gap(b"a", 10, Some(20)), 9.into());
        assert!(due_at(&uncopied, 19).is_none());
        assert_eq!(due_at(&uncopied, 20).unwrap().until, 20.into());

        assert_eq!(uncopied.limit(), Some(9.into()));
        assert_eq!(uncopied.finish(&due_at(&uncopied, 20).unwrap()), 10.into());
        assert_eq!(uncopied.limit(), None);
    }

    #[test]
    fn only_an_overlapping_gap_delays_the_validity_of_a_copy() {
        let mut uncopied = Uncopied::default();

        uncopied.add(gap(b"a", 10, Some(20)), 9.into());
        uncopied.add(gap(b"ab", 30, None), 29.into());
        uncopied.add(gap(b"b", 40, None), 29.into());

        assert_eq!(uncopied.finish(&due_at(&uncopied, 20).unwrap()), 30.into());
    }
}
