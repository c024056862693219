//! Whether a failed write has stopped the engine.
//!
//! After a failed sync, the memtables and the disk may differ. Only the recovery of the next open
//! decides which commits exist, so the database serves nothing until then.

use std::sync::{Arc, OnceLock};

use crate::pinned_path::with_real_paths;
use crate::{Error, Result};

/// The first fatal error of a database. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Failure(Arc<OnceLock<String>>);

impl Failure {
    pub(crate) fn set(&self, reason: &str) {
        self.0.get_or_init(|| with_real_paths(reason));
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.get().is_some()
    }

    /// Fails if the engine has stopped.
    pub(crate) fn check(&self) -> Result<()> {
        match self.0.get() {
            None => Ok(()),
            Some(reason) => Err(Error::Unavailable(format!(
                "{reason}; repair the disk, and open the database again"
            ))),
        }
    }

    /// Converts the result of a write or a flush. The engine recovers only from a full disk.
    pub(crate) fn observe(&self, result: engine_traits::Result<()>) -> Result<()> {
        match result {
            Ok(()) => Ok(()),
            Err(error @ engine_traits::Error::NoSpace(_)) => Err(Error::of_engine(error)),
            Err(error) => {
                self.set(&error.to_string());
                self.check()
            }
        }
    }
}
