//! Options for reads, iterators and writes.

use crate::{Cf, Error, Result};

/// Options of a point read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadOptions {
    /// Whether to add the blocks read to the block cache. Disable it for large scans, which would
    /// evict everything else.
    pub fill_cache: bool,
    /// Fail with [`Error::NotCached`] instead of reading a file: for threads that must not block.
    /// Engines without files ignore it.
    ///
    /// [`Error::NotCached`]: crate::Error::NotCached
    pub only_cached: bool,
}

impl Default for ReadOptions {
    fn default() -> Self {
        ReadOptions {
            fill_cache: true,
            only_cached: false,
        }
    }
}

/// Bounds and limits of an iterator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IterOptions {
    /// Inclusive; `None` is the beginning of the column family.
    pub lower: Option<Vec<u8>>,
    /// Exclusive; `None` is the end of the column family. A bound not above `lower` makes the
    /// iterator empty.
    pub upper: Option<Vec<u8>>,
    /// Whether to add the blocks read to the block cache.
    pub fill_cache: bool,
    /// Fail with [`Error::NotCached`] where a movement would have to read a file. Engines without
    /// files ignore it.
    ///
    /// [`Error::NotCached`]: crate::Error::NotCached
    pub only_cached: bool,
    /// The caller will not look at values; the engine may leave them out.
    pub key_only: bool,
    /// Fail with [`Error::TooManySkipped`] when one step passes more deleted or overwritten
    /// entries than this. 0 is no limit; engines without such entries ignore it.
    ///
    /// [`Error::TooManySkipped`]: crate::Error::TooManySkipped
    pub max_skipped_internal: u64,
    /// Enables prefix seek: a seek finds only entries with the [prefix](crate::Cf::prefix) of the
    /// target key, and the iterator ends with them. The engine can then use bloom filters to skip
    /// files, so this is the efficient way to read the versions of one user key after another.
    ///
    /// A prefix iterator supports only `seek` and `next`. Other movements fail with
    /// [`Error::InvalidArgument`], and so does creating one on a column family without prefixes.
    /// Entries with the same prefix must be contiguous, which holds if no prefix is a prefix of
    /// another; otherwise it is unspecified which of them are found.
    ///
    /// [`Error::InvalidArgument`]: crate::Error::InvalidArgument
    pub within_prefix: bool,
}

impl Default for IterOptions {
    fn default() -> Self {
        IterOptions {
            lower: None,
            upper: None,
            fill_cache: true,
            only_cached: false,
            key_only: false,
            max_skipped_internal: 0,
            within_prefix: false,
        }
    }
}

impl IterOptions {
    /// Returns the default options with the bounds `[lower, upper)`.
    pub fn between(lower: impl Into<Vec<u8>>, upper: impl Into<Vec<u8>>) -> Self {
        IterOptions {
            lower: Some(lower.into()),
            upper: Some(upper.into()),
            ..Default::default()
        }
    }

    /// Rejects options that are invalid for an iterator of `cf`. Engines call it before they create
    /// one.
    pub fn check(&self, cf: Cf) -> Result<()> {
        if self.within_prefix && cf.prefix(&[]).is_none() {
            return Err(Error::InvalidArgument(format!(
                "the column family {cf} has no prefixes to stay within"
            )));
        }
        Ok(())
    }

    /// Rejects a movement of a prefix iterator. Engines call it before every movement except
    /// [`seek`](crate::EngineIterator::seek) and [`next`](crate::EngineIterator::next).
    pub fn check_free(within_prefix: bool) -> Result<()> {
        if within_prefix {
            return Err(Error::InvalidArgument(
                "an iterator within a prefix only seeks and steps forward".into(),
            ));
        }
        Ok(())
    }

    /// Returns whether no key can lie within the bounds.
    pub fn is_empty_range(&self) -> bool {
        match (&self.lower, &self.upper) {
            (Some(lower), Some(upper)) => lower >= upper,
            (None, Some(upper)) => upper.is_empty(),
            _ => false,
        }
    }
}

/// How durable a write is when [`KvEngine::write`] returns.
///
/// [`KvEngine::write`]: crate::KvEngine::write
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WriteOptions {
    /// Return only after the WAL is on stable storage up to and including this write.
    pub sync: bool,
    /// Skip the WAL: the write is lost in a crash unless its column families are flushed first.
    /// Cannot be combined with `sync`.
    pub disable_wal: bool,
}

impl WriteOptions {
    /// Durable when the call returns.
    pub const SYNCED: WriteOptions = WriteOptions {
        sync: true,
        disable_wal: false,
    };
}
