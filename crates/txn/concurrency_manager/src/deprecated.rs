//! Deprecated aliases of public items that were renamed.

use crate::{ConcurrencyManager, KeySpan, LimitSource};

#[doc(hidden)]
#[deprecated(note = "renamed to `LimitSource`")]
pub type AskLimit = LimitSource;

#[doc(hidden)]
#[deprecated(note = "renamed to `KeySpan`")]
pub type Reach = KeySpan;

impl ConcurrencyManager {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `set_limit_source`")]
    pub fn ask_limit_of(&self, ask: LimitSource) {
        self.set_limit_source(ask);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `memory_lock_count`")]
    pub fn locks_under_way(&self) -> usize {
        self.memory_lock_count()
    }
}
