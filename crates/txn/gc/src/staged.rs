//! The ranges in which a pass keeps tombstones, because a staged SST may bring older versions.
//!
//! A client may delete a key after a store has staged an older version of it. Each replica collects
//! the tombstone at its own pace. One that did so before it applies the ingest would show the
//! version, and the others would not.
//!
//! 1. A store stages no version below a tombstone that it has. So the file was staged before the
//!    store applied the tombstone, and before a pass read it.
//! 2. A step lists the staged files after it has opened its iterator. So it finds the file, unless
//!    that has been ingested since.
//! 3. Such an ingest has replaced the range, and the step deletes nothing there (ADR 0017).
//!
//! The versions below the tombstone are removed as usual.

use std::sync::Arc;

use engine_traits::EngineRange;

/// Returns the ranges of engine keys for which the store has staged SSTs.
pub type ListStagedRanges = Arc<dyn Fn() -> Vec<EngineRange> + Send + Sync>;

/// Lists the ranges at most once for each step, and only if the step meets a tombstone.
#[derive(Default)]
pub(crate) struct StagedRanges {
    /// `None` for a store that stages no SSTs.
    list: Option<ListStagedRanges>,
    of_current_step: Option<Vec<EngineRange>>,
}

impl StagedRanges {
    pub(crate) fn new(list: ListStagedRanges) -> Self {
        StagedRanges {
            list: Some(list),
            of_current_step: None,
        }
    }

    pub(crate) fn begin_step(&mut self) {
        self.of_current_step = None;
    }

    pub(crate) fn contains(&mut self, engine_key: &[u8]) -> bool {
        let Some(list) = &self.list else {
            return false;
        };

        let ranges = self.of_current_step.get_or_insert_with(list.as_ref());
        ranges
            .iter()
            .any(|range| range.start.as_slice() <= engine_key && engine_key < range.end.as_slice())
    }
}
