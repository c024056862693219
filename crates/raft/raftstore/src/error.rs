//! The errors of this crate, grouped by how the store reacts.

/// The result of a raftstore operation.
pub type Result<T> = std::result::Result<T, Error>;

/// A storage failure or a corrupt region. An invalid client request is not an error of this type:
/// it is rejected through its callback.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The KV engine failed. After a failed write the process must exit.
    #[error(transparent)]
    Engine(#[from] engine_traits::Error),
    /// The Raft log failed. After a failed write the process must exit.
    #[error(transparent)]
    Log(#[from] raft_log_engine::Error),
    /// The persisted state of a region is corrupt. The region must not serve; other regions may.
    #[error("region {region_id} is corrupt: {what}")]
    Corrupt {
        /// The region's id.
        region_id: u64,
        /// A description of the corruption.
        what: String,
    },
}

impl Error {
    /// Returns whether a write failed because the disk is full, so that it can be repeated later.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        matches!(
            self,
            Error::Engine(engine_traits::Error::NoSpace(_))
                | Error::Log(raft_log_engine::Error::Full(_))
        )
    }

    pub(crate) fn corrupt(region_id: u64, what: impl std::fmt::Display) -> Self {
        Error::Corrupt {
            region_id,
            what: what.to_string(),
        }
    }
}
