//! Where a watch starts, and what it delivers.

use std::time::Duration;

use runtime::quota::Quota;
use txn_types::TimeStamp;

use crate::{Error, Result};

const BUFFER_BYTES_DEFAULT: usize = 256 << 20;
const NAME_BYTES_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    Now,
    After(TimeStamp),
    Snapshot,
}

/// When a watch hands a change out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    Ordered,
    Early,
}

/// The options of [`Client::watch`](crate::Client::watch).
///
/// ```
/// use std::time::Duration;
///
/// use client::WatchOptions;
///
/// let day = Duration::from_secs(24 * 60 * 60);
/// let replica = WatchOptions::snapshot().hold("search-index", day);
/// let cache = WatchOptions::now().early();
/// ```
#[derive(Clone, Debug)]
pub struct WatchOptions {
    pub(super) start: Start,
    pub(super) delivery: Delivery,
    pub(super) wants_previous: bool,
    /// For a gateway, whose watch is wider than those of its callers.
    pub(crate) reports_locks_at_once: bool,
    /// The name of the watch, and how long it keeps its history after it has ended.
    pub(super) hold: Option<(String, Duration)>,
    pub(super) buffer_bytes: usize,
    pub(super) memory_quota: Option<Quota>,
}

impl WatchOptions {
    fn starting(start: Start) -> WatchOptions {
        WatchOptions {
            start,
            delivery: Delivery::Ordered,
            wants_previous: false,
            reports_locks_at_once: false,
            hold: None,
            buffer_bytes: BUFFER_BYTES_DEFAULT,
            memory_quota: None,
        }
    }

    /// Starts with the changes that commit after the call.
    #[must_use]
    pub fn now() -> WatchOptions {
        WatchOptions::starting(Start::Now)
    }

    /// Starts with the changes above `ts`, such as the [`position`](crate::Watch::position) of an
    /// earlier watch or the timestamp of a snapshot.
    #[must_use]
    pub fn after(ts: TimeStamp) -> WatchOptions {
        WatchOptions::starting(Start::After(ts))
    }

    /// Starts with all current pairs, and continues with the changes after them.
    #[must_use]
    pub fn snapshot() -> WatchOptions {
        WatchOptions::starting(Start::Snapshot)
    }

    /// Delivers each change as soon as it arrives: at least once, in any order, and apart from the
    /// rest of its transaction. Resolved timestamps keep their meaning.
    ///
    /// No open transaction delays such a watch, and it buffers no backlog.
    #[must_use]
    pub fn early(mut self) -> WatchOptions {
        self.delivery = Delivery::Early;
        self
    }

    /// Fills in [`Change::previous`](crate::Change::previous), which costs the store a read for
    /// each change. Raw keys have no previous values.
    #[must_use]
    pub fn with_previous(mut self) -> WatchOptions {
        self.wants_previous = true;
        self
    }

    /// Keeps GC from passing the watch's position for `duration` after it has ended, so that
    /// another watch with this `name` can resume there. The old versions of the whole keyspace stay
    /// for that long. The name also appears in `tikv-ctl status`.
    #[must_use]
    pub fn hold(mut self, name: impl Into<String>, duration: Duration) -> WatchOptions {
        self.hold = Some((name.into(), duration));
        self
    }

    /// Limits the memory for changes that cannot be delivered yet. The default is 256 MiB. A watch
    /// that is further behind catches up in slices of time. It ends with [`Error::Backlog`] only if
    /// one commit and the open transactions exceed the limit.
    #[must_use]
    pub fn buffer_bytes(mut self, bytes: usize) -> WatchOptions {
        self.buffer_bytes = bytes;
        self
    }

    /// Charges the buffer to `quota`, for a server that runs many watches. While the quota has less
    /// room than [`buffer_bytes`](Self::buffer_bytes), that room is the limit of the buffer, and
    /// [`Error::Backlog`] reports it.
    #[must_use]
    pub fn memory_quota(mut self, quota: Quota) -> WatchOptions {
        self.memory_quota = Some(quota);
        self
    }

    pub(super) fn validate(&self) -> Result<()> {
        let Some((name, duration)) = &self.hold else {
            return Ok(());
        };

        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_allowed) {
            return Err(Error::Invalid(format!(
                "the name of a watch has 1 to {NAME_BYTES_MAX} letters, digits, '-', '_' or '.', \
                 unlike {name:?}"
            )));
        }
        if *duration < Duration::from_secs(1) {
            return Err(Error::Invalid("a hold lasts at least a second".to_owned()));
        }
        Ok(())
    }
}
