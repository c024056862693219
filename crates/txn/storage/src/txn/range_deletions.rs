//! Orders range deletions with the writes of their keys.
//!
//! A range deletion cannot take latches, because it does not know its keys. Without this module, a
//! commit could read a lock, the deletion could remove the lock and its long value, and the commit
//! could then add a write record for that value. Every read of the key would fail from then on.
//!
//! 1. A command notes the [`Generation`] before it takes its snapshot.
//! 2. A deletion registers its range before it submits its write. When that write has finished, it
//!    starts a new generation.
//! 3. A command submits its write only if no deletion of one of its keys is in flight, or has
//!    finished since its generation. Otherwise it fails with `StaleCommand`, which clients retry.
//!
//! Step 3 excludes the registration of step 2. So a write that passes the check reaches the engine
//! before the write of any deletion that it has not seen.
//!
//! Under API V1 a deletion also reads its range, to spare the keys of the other kind. None of those
//! may appear between its snapshot and its write:
//!
//! 4. Step 3 rejects raw writes too while a `KvDeleteRange` is in flight, with another error
//!    ([`rejection_for`]). A raw deletion registers its range against the puts of transactions.
//! 5. After it has registered, the deletion waits for an empty write, and then takes its snapshot.
//!    So the snapshot has every write that passed the check earlier.
//! 6. SST ingests bypass the scheduler, and are kept out by [`super::ingest_gate`].
//!
//! A flashback does not latch the keys that it finds unchanged, so its end counts as a deletion of
//! its range. A command that has waited through all of it would otherwise commit below it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use engine_traits::Cf;
use kv::{Modify, region_error};
use parking_lot::RwLock;
use txn_types::{KeyRange, hull};

use crate::range_deletion::{KeyKind, Layout, RangeDeletion};
use crate::{Error, Result};

/// The number of finished deletions that are remembered. An older command is rejected.
const FINISHED_MAX: usize = 64;

/// The number of deletions that have finished.
#[derive(Clone, Copy)]
pub(super) struct Generation(u64);

/// The writes that a deletion in flight rejects.
#[derive(Clone, PartialEq)]
enum Exclusion {
    /// Every write in a range of encoded keys.
    AllWrites(KeyRange),
    /// The puts that may be a transaction's. A raw deletion removes nothing that a transaction has
    /// read, so it rejects no write after it has finished.
    TransactionalPuts(Cf, KeyRange),
}

impl Exclusion {
    fn rejects(&self, modify: &Modify) -> bool {
        let key = modify.key().as_encoded();

        match self {
            Exclusion::AllWrites(range) => range.contains(key),
            Exclusion::TransactionalPuts(cf, range) => {
                matches!(modify, Modify::Put(..))
                    && modify.cf() == *cf
                    && range.contains(key)
                    && mvcc::user_key_in(*cf, key).is_some()
            }
        }
    }
}

#[derive(Default)]
struct Ranges {
    in_flight: Vec<Exclusion>,
    /// From the newest to the oldest.
    finished: VecDeque<Exclusion>,
}

/// The recent range deletions of a store.
#[derive(Default)]
pub(super) struct RangeDeletions {
    ranges: RwLock<Ranges>,
    /// Changes only under the write lock of `ranges`.
    generation: AtomicU64,
}

/// A registered deletion. It counts as finished when this is dropped.
pub(super) struct Registration<'a> {
    deletions: &'a RangeDeletions,
    exclusion: Exclusion,
}

impl RangeDeletions {
    pub(super) fn generation(&self) -> Generation {
        Generation(self.generation.load(Ordering::Acquire))
    }

    /// Registers a range of encoded keys against all writes.
    pub(super) fn register(&self, range: KeyRange) -> Registration<'_> {
        self.exclude(Exclusion::AllWrites(range))
    }

    /// Registers a deletion, unless no write conflicts with it.
    pub(super) fn register_deletion(&self, deletion: &RangeDeletion) -> Option<Registration<'_>> {
        let mut ranges = deletion.ranges.iter().cloned();

        let exclusion = match (deletion.kind, deletion.layout) {
            (KeyKind::Transactional, _) => {
                Exclusion::AllWrites(ranges.map(|(_, range)| range).reduce(hull)?)
            }
            (KeyKind::Raw, Layout::Mixed) => {
                // A raw deletion has at most one range.
                let (cf, range) = ranges.next()?;
                Exclusion::TransactionalPuts(cf, range)
            }
            (KeyKind::Raw, Layout::Separate) => return None,
        };
        Some(self.exclude(exclusion))
    }

    fn exclude(&self, exclusion: Exclusion) -> Registration<'_> {
        self.ranges.write().in_flight.push(exclusion.clone());

        Registration {
            deletions: self,
            exclusion,
        }
    }

    /// Checks a write that rests on a snapshot from `since` or later. The caller must submit the
    /// write before it drops the result.
    pub(super) fn admit<'a>(
        &'a self,
        since: Generation,
        modifies: &[Modify],
    ) -> Result<impl Sized + use<'a>> {
        let ranges = self.ranges.read();
        let unseen_count = (self.generation().0 - since.0) as usize;

        let unseen = ranges.finished.iter().take(unseen_count);
        let mut candidates = ranges.in_flight.iter().chain(unseen);
        let rejects_write =
            |exclusion: &Exclusion| modifies.iter().any(|modify| exclusion.rejects(modify));

        if unseen_count > ranges.finished.len() || candidates.any(rejects_write) {
            return Err(kv::Error::from(region_error::stale_command()).into());
        }
        Ok(ranges)
    }
}

/// Returns the error for a command that [`RangeDeletions::admit`] has rejected with `error`.
///
/// After `StaleCommand` a client must assume that its write may yet be applied, and a raw write is
/// not safe to repeat then. `ProposalInMergingMode` proves that nothing was proposed, and clients
/// retry it after a short backoff. Some of them pass `ServerIsBusy` on to the application.
pub(super) fn rejection_for(command_label: &str, region_id: u64, error: Error) -> Error {
    if !command_label.starts_with("raw_") {
        return error;
    }

    not_proposed(region_id, "a range deletion is in progress")
}

/// Returns the error for a command that has changed nothing, and that its client should repeat.
pub(crate) fn not_proposed(region_id: u64, reason: &str) -> Error {
    let mut region_error = region_error::proposal_in_merging_mode(region_id);
    region_error.set_message(reason.to_owned());

    kv::Error::from(region_error).into()
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut ranges = self.deletions.ranges.write();
        let is_own = |exclusion: &Exclusion| *exclusion == self.exclusion;
        let position = ranges.in_flight.iter().position(is_own);
        let exclusion = ranges
            .in_flight
            .swap_remove(position.expect("the range is registered"));

        if matches!(exclusion, Exclusion::AllWrites(_)) {
            ranges.finished.push_front(exclusion);
            ranges.finished.truncate(FINISHED_MAX);
            self.deletions.generation.fetch_add(1, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use txn_types::Key;

    use super::*;

    fn range(start: &[u8], end: &[u8]) -> KeyRange {
        KeyRange::new(start, end).encoded()
    }

    fn admits(deletions: &RangeDeletions, since: Generation, key: &[u8]) -> bool {
        let key = Key::from_raw(key).append_ts(7.into());
        let modifies = [Modify::Delete(Cf::Write, key)];
        deletions.admit(since, &modifies).is_ok()
    }

    #[test]
    fn only_a_write_into_an_unseen_deletion_is_rejected() {
        let deletions = RangeDeletions::default();
        let before = deletions.generation();

        let registration = deletions.register(range(b"b", b"d"));
        let during = deletions.generation();
        assert!(!admits(&deletions, during, b"b"));
        assert!(admits(&deletions, before, b"d"));

        drop(registration);
        assert!(!admits(&deletions, during, b"c"));
        assert!(admits(&deletions, before, b"a"));
        assert!(admits(&deletions, deletions.generation(), b"c"));
    }

    #[test]
    fn write_is_rejected_after_its_deletion_is_forgotten() {
        let deletions = RangeDeletions::default();
        let before = deletions.generation();

        drop(deletions.register(range(b"b", b"d")));
        for _ in 0..FINISHED_MAX {
            drop(deletions.register(range(b"x", b"y")));
        }

        assert!(!admits(&deletions, before, b"c"));
    }
}
