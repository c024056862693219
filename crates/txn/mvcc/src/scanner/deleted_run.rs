//! Notices the runs of deleted keys that a scan passes, and reports them to the engine as empty
//! spans. `engine_traits::EmptySpans` argues why later scans may skip those.
//!
//! A key counts as deleted if it has no value at the scan's timestamp, no record above it, and no
//! lock. Every other key ends the run.

use kv::{KeyBounds, Snapshot};
use txn_types::TimeStamp;

use super::Direction;
use crate::cursor::append_after_versions;

/// A shorter run costs less than a few seeks.
const DELETED_KEYS_MIN: u64 = 16;
/// Likewise for the engine's tombstones, which are cheaper to pass.
const TOMBSTONES_MIN: u64 = 64;

pub(super) struct DeletedRun {
    direction: Direction,
    /// The scan's timestamp, or `None` if it reports nothing.
    ts: Option<TimeStamp>,
    bounds: KeyBounds<Vec<u8>>,
    /// The encoded user key before the run, in the direction of the scan. It is empty if the run
    /// begins where the scan does.
    preceding_key: Vec<u8>,
    /// Valid unless `deleted_keys` is 0.
    last_deleted_key: Vec<u8>,
    /// Those since the last report.
    deleted_keys: u64,
}

impl DeletedRun {
    pub(super) fn new(
        direction: Direction,
        ts: Option<TimeStamp>,
        bounds: KeyBounds<Vec<u8>>,
    ) -> Self {
        DeletedRun {
            direction,
            ts,
            bounds,
            preceding_key: Vec::new(),
            last_deleted_key: Vec::new(),
            deleted_keys: 0,
        }
    }

    #[inline]
    pub(super) fn add_deleted(&mut self, user_key: &[u8]) {
        user_key.clone_into(&mut self.last_deleted_key);
        self.deleted_keys += 1;
    }

    /// Ends the run at a key that is not deleted.
    #[inline]
    pub(super) fn end_at(&mut self, snapshot: &impl Snapshot, user_key: &[u8]) {
        if self.deleted_keys > 0 {
            self.report(snapshot);
            self.deleted_keys = 0;
        }

        user_key.clone_into(&mut self.preceding_key);
    }

    /// Reports the run so far, if it is long enough. The run may go on.
    #[inline(never)]
    pub(super) fn report(&mut self, snapshot: &impl Snapshot) {
        if self.deleted_keys < DELETED_KEYS_MIN {
            return;
        }

        let far_bound = self.bound_after(&self.last_deleted_key);
        self.report_up_to(snapshot, Some(&far_bound), self.deleted_keys);
        self.deleted_keys = 0;
    }

    /// Reports the `tombstones` before the first key of the write column family, or in the whole
    /// range if it has none.
    pub(super) fn report_start(
        &self,
        snapshot: &impl Snapshot,
        first_key: Option<&[u8]>,
        tombstones: u64,
    ) {
        if tombstones < TOMBSTONES_MIN {
            return;
        }

        let mut far_bound = first_key.map(<[u8]>::to_vec);
        if let (Some(bound), Direction::Backward) = (&mut far_bound, self.direction) {
            append_after_versions(bound);
        }
        self.report_up_to(snapshot, far_bound.as_deref(), tombstones);
    }

    /// Returns the bound at which the scan has passed all versions of `user_key`.
    fn bound_after(&self, user_key: &[u8]) -> Vec<u8> {
        let mut bound = user_key.to_vec();

        if self.direction == Direction::Forward {
            append_after_versions(&mut bound);
        }
        bound
    }

    fn report_up_to(&self, snapshot: &impl Snapshot, far_bound: Option<&[u8]>, cost: u64) {
        let (Some(ts), Some(spans)) = (self.ts, snapshot.empty_spans()) else {
            return;
        };

        let has_preceding_key = !self.preceding_key.is_empty();
        let near_bound = has_preceding_key.then(|| self.bound_after(&self.preceding_key));

        let (lower, upper) = match self.direction {
            Direction::Forward => (near_bound.as_deref(), far_bound),
            Direction::Backward => (far_bound, near_bound.as_deref()),
        };
        let range = KeyBounds {
            lower: lower.or(self.bounds.lower.as_deref()),
            upper: upper.or(self.bounds.upper.as_deref()),
        };
        spans.report(&range, ts, cost);
    }
}
