//! Deprecated aliases of public items that were renamed.

use kvproto_core::kvrpcpb;
use txn_types::TimeStamp;

use crate::txn::large_txns::{LargeTxnStatus, LargeTxns};
use crate::txn::latch::{LatchSet, Latches};

#[doc(hidden)]
#[deprecated(note = "renamed to `Readiness`")]
pub use crate::Readiness as Room;

impl LargeTxns {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `record_message`")]
    pub fn hear(&self, status: &kvrpcpb::TxnStatus) {
        self.record_message(status);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `record`")]
    pub fn tell(&self, start_ts: TimeStamp, status: LargeTxnStatus) {
        self.record(start_ts, status);
    }
}

impl LatchSet {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_poisoned`")]
    pub fn waits_in_vain(&self) -> bool {
        self.is_poisoned()
    }
}

impl<W> Latches<W> {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `poison`")]
    pub fn keep(&self, set: &mut LatchSet, id: u64) -> Vec<W> {
        self.poison(set, id)
    }
}
