//! Keeps raw scans and raw range deletions from the long values that a log restore is replaying.
//!
//! BR sends long values and their write records in separate `Apply` requests. Until its record has
//! arrived, such a value has the same bytes as a raw pair of API V1. A store cannot go by the
//! requests that it has served, because the leader may change between the two. But BR pauses GC on
//! every store for the whole restore, and so the server takes that pause for a log restore.

use engine_traits::Cf;

use crate::{Error, Result};

/// Whether long values may be stored without their write records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogRestore {
    NotRunning,
    MayBeRunning,
}

impl LogRestore {
    /// Fails if an entry that no lock or write record names may still be a transaction's.
    pub(crate) fn check_is_raw(self, cf: Cf, stored_key: &[u8]) -> Result<()> {
        let may_be_long_value = self == LogRestore::MayBeRunning
            && cf == Cf::Default
            && mvcc::user_key_in(cf, stored_key).is_some();

        if may_be_long_value {
            return Err(Error::InvalidRequest(
                "a key in this range may be a transactional value that `br restore point` is \
                 replaying; repeat the request after the restore, or narrow its range. If no \
                 restore runs, set gc.ratio-threshold back to 1.1"
                    .to_owned(),
            ));
        }
        Ok(())
    }
}
