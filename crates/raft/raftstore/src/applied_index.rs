//! The applied index of a replica, as readers on other threads see it.
//!
//! It belongs to one state of the region's metadata. Before the range changes or the data is
//! replaced or deleted, the peer revokes it for good. So a reader that finds it valid after it has
//! taken an engine snapshot has the replica's data up to that index.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The applied index of a replica. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct SharedAppliedIndex(Arc<AtomicU64>);

impl SharedAppliedIndex {
    /// Returns the index, or `None` if it is revoked or the replica has no data.
    #[must_use]
    pub fn get(&self) -> Option<u64> {
        Some(self.0.load(Ordering::SeqCst)).filter(|index| *index != 0)
    }

    pub(crate) fn set(&self, index: u64) {
        self.0.store(index, Ordering::SeqCst);
    }

    /// Revokes the index for all current clones. This value starts anew.
    pub(crate) fn revoke(&mut self) {
        std::mem::take(self).set(0);
    }
}
