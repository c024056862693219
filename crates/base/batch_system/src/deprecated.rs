//! Deprecated aliases that keep the former public names working.

use crate::{Machine, Router};

impl<M: Machine> Router<M> {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `rejected`")]
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.rejected()
    }
}
