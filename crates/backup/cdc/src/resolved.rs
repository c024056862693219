//! Groups the resolved timestamps of a round into few messages.
//!
//! A message has one timestamp for many regions: the least of its group. The slowest regions get
//! their exact values, so that a client can tell which of them hold it back.

use std::collections::BTreeMap;

use kvproto::cdcpb::ResolvedTs;
use txn_types::TimeStamp;

/// This many groups have one timestamp each.
const EXACT_GROUPS: usize = 8;
/// The size of the next group. Each further one is larger by [`GROWTH`].
const FIRST_MIXED_GROUP: usize = 32;
const GROWTH: usize = 4;

/// The resolved timestamp of one subscription.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    pub(crate) request_id: u64,
    pub(crate) region_id: u64,
    pub(crate) ts: TimeStamp,
}

pub(crate) fn group(marks: Vec<Mark>) -> Vec<ResolvedTs> {
    let mut by_request = BTreeMap::<u64, Vec<Mark>>::new();
    for mark in marks {
        by_request.entry(mark.request_id).or_default().push(mark);
    }

    let mut messages = Vec::new();
    for (request_id, mut marks) in by_request {
        marks.sort_by_key(|mark| mark.ts);

        let mut rest = &marks[..];
        let mut size_min = FIRST_MIXED_GROUP;
        for number in 0.. {
            let Some(slowest) = rest.first() else {
                break;
            };

            let mut size = rest.partition_point(|mark| mark.ts == slowest.ts);
            if number >= EXACT_GROUPS {
                size = size.max(size_min).min(rest.len());
                size_min *= GROWTH;
            }
            let (group, others) = rest.split_at(size);
            rest = others;

            let mut message = ResolvedTs::default();
            message.set_request_id(request_id);
            message.set_ts(slowest.ts.into_inner());
            message.set_regions(group.iter().map(|mark| mark.region_id).collect());
            messages.push(message);
        }
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The id of each region is also its timestamp, up to `newest`.
    fn marks(count: u64, newest: u64) -> Vec<Mark> {
        let mark = |region_id: u64| Mark {
            request_id: 1,
            region_id,
            ts: region_id.min(newest).into(),
        };
        (1..=count).rev().map(mark).collect()
    }

    #[test]
    fn regions_with_one_timestamp_share_a_message() {
        let messages = group(marks(10_000, 3));

        let sizes = messages
            .iter()
            .map(|message| (message.ts, message.regions.len()));
        assert_eq!(Vec::from_iter(sizes), [(1, 1), (2, 1), (3, 9_998)]);
    }

    #[test]
    fn no_region_gets_more_than_its_own_timestamp() {
        let messages = group(marks(10_000, u64::MAX));
        assert!(messages.len() < 16, "{} messages", messages.len());

        let mut count = 0;
        for message in &messages {
            assert!(message.regions.iter().all(|own_ts| message.ts <= *own_ts));
            count += message.regions.len();
        }
        assert_eq!(count, 10_000);
    }
}
