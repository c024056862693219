//! Deprecated aliases of renamed public items.

use engine_traits::KvEngine;
use kvproto_core::metapb;

use crate::space::DestroyQueue;
use crate::{DiskStatus, Error, LocalEngine, WriteOutcome};

#[doc(hidden)]
#[deprecated(note = "renamed to `WriteOutcome`")]
pub use crate::WriteOutcome as WriteFate;

impl Error {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `write_outcome`")]
    #[must_use]
    pub fn fate(&self) -> WriteOutcome {
        self.write_outcome()
    }
}

impl<E: KvEngine> LocalEngine<E> {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `current_region`")]
    pub fn region_now(&self) -> metapb::Region {
        self.current_region()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `set_disk_budget`")]
    pub fn set_disk_room(&self, status: DiskStatus, budget: u64) {
        self.set_disk_budget(status, budget);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `disk_budget_used`")]
    pub async fn disk_room_used(&self) {
        self.disk_budget_used().await;
    }
}

impl DestroyQueue {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `set_out_of_space`")]
    pub fn set_refusing(&self, is_out_of_space: bool) {
        self.set_out_of_space(is_out_of_space);
    }
}
