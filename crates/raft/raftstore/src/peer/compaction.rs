//! How far a peer can compact its region's log.
//!
//! Entries that all peers have are no longer needed. The leader does not wait indefinitely for a
//! lagging follower: a snapshot is cheaper than a log that keeps growing.

use kvproto_messages::eraftpb::Entry;

use super::{Facts, Membership, flow};

/// The log of an idle region is compacted if it has this many bytes, however few its entries are.
const IDLE_BYTES_MAX: u64 = 64 << 10;

#[derive(Default)]
pub(super) struct Compaction {
    /// The approximate size of the log. Entries that existed at start-up are not counted.
    log_bytes: u64,
    /// Entries were appended since the last log GC.
    has_grown: bool,
}

impl Compaction {
    pub(super) fn appended(&mut self, entries: &[Entry]) {
        let sizes = entries.iter().map(|entry| entry.data.len() as u64);

        self.log_bytes += sizes.sum::<u64>();
        self.has_grown |= !entries.is_empty();
    }

    /// Records that the log is about to be compacted up to `index`.
    pub(super) fn compacted(&mut self, facts: &Facts<'_>, index: u64) {
        let entries_before = (facts.appended_index - facts.truncated_index).max(1);

        // A single entry that is left is the `CompactLog` itself.
        let entries_left = match facts.appended_index - index {
            1 => 0,
            left => left,
        };

        // The estimate assumes that all entries have the same size.
        let bytes =
            u128::from(self.log_bytes) * u128::from(entries_left) / u128::from(entries_before);
        self.log_bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
    }

    /// Returns whether a later log GC may find work here without a further write.
    pub(super) fn may_be_needed(&self, facts: &Facts<'_>) -> bool {
        let first_index = facts.truncated_index + 1;
        let entries = facts.appended_index.saturating_sub(first_index);
        let is_long = entries > facts.config.log_min_removed;

        facts.is_leader() && (is_long || self.log_bytes >= IDLE_BYTES_MAX)
    }

    /// Runs a log GC. Returns the index up to which the leader should compact, if that removes at
    /// least `entries_min` entries, or much of an idle log.
    pub(super) fn next_index(
        &mut self,
        facts: &Facts<'_>,
        membership: &Membership,
        entries_min: u64,
    ) -> Option<u64> {
        let is_idle = !std::mem::take(&mut self.has_grown);
        let is_large_and_idle = is_idle && self.log_bytes >= IDLE_BYTES_MAX;
        if !facts.has_own_entry_applied() || facts.is_merging() {
            return None;
        }

        // A follower with a full disk cannot take these entries, but it can take a snapshot that is
        // smaller than its data.
        let is_left_behind = |peer_id: u64| {
            is_large_and_idle
                && !facts.may_have_tikv_store()
                && flow::is_spared(facts, membership, peer_id)
        };
        let replicated = facts
            .progress
            .iter()
            .filter(|(peer_id, _)| !is_left_behind(**peer_id))
            .map(|(_, progress)| progress.matched)
            .min()?
            .min(facts.applied.index);

        let first_index = facts.truncated_index + 1;
        if is_large_and_idle && replicated >= first_index {
            return Some(replicated);
        }

        let config = facts.config;
        let entries = facts.applied.index.saturating_sub(first_index);
        let is_long = entries >= config.log_max_entries || self.log_bytes >= config.log_max_bytes;
        let first_kept = match is_long {
            true => replicated.max(first_index + entries / 2),
            false => replicated,
        };

        let last_removed = first_kept.checked_sub(1)?;
        (last_removed >= first_index + entries_min).then_some(last_removed)
    }
}

/// Returns the index up to which a replica compacts on its own when the store's logs are too large:
/// at least half of the applied entries. A leader stops at a follower that has more than that.
pub(super) fn forced_index(facts: &Facts<'_>) -> Option<u64> {
    let applied = facts.applied.index;
    if applied <= facts.truncated_index {
        return None;
    }

    let half = facts.truncated_index + (applied - facts.truncated_index).div_ceil(2);
    let match_indexes = facts.progress.iter().map(|(_, progress)| progress.matched);
    let slowest_beyond_half = match_indexes.filter(|matched| *matched >= half).min();

    match slowest_beyond_half {
        Some(matched) if facts.is_leader() => Some(matched.min(applied)),
        _ => Some(half),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::Fixture;

    fn log_of(bytes: u64) -> Compaction {
        Compaction {
            log_bytes: bytes,
            has_grown: true,
        }
    }

    #[test]
    fn lagging_follower_holds_the_log_only_until_it_is_too_large() {
        let mut fixture = Fixture::new();
        fixture.set_match_index(3, 20);
        let facts = fixture.leader();
        let membership = Membership::default();

        assert_eq!(log_of(0).next_index(&facts, &membership, 0), Some(19));
        assert_eq!(log_of(0).next_index(&facts, &membership, 50), None);

        let mut too_large = log_of(facts.config.log_max_bytes);
        assert_eq!(too_large.next_index(&facts, &membership, 0), Some(54));
    }

    #[test]
    fn large_log_is_compacted_whole_once_it_is_idle() {
        let fixture = Fixture::new();
        let facts = fixture.leader();
        let mut log = log_of(IDLE_BYTES_MAX);

        assert_eq!(log.next_index(&facts, &Membership::default(), 500), None);
        assert_eq!(
            log.next_index(&facts, &Membership::default(), 500),
            Some(100)
        );
    }

    #[test]
    fn forced_compaction_removes_at_least_half() {
        let mut fixture = Fixture::new();
        fixture.set_match_index(2, 20);
        fixture.set_match_index(3, 80);

        assert_eq!(forced_index(&fixture.leader()), Some(80));
        assert_eq!(forced_index(&fixture.follower()), Some(55));
    }
}
