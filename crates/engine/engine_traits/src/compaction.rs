//! Compaction filters.
//!
//! A filter removes data without an explicit delete, such as expired values and obsolete versions.
//! It ignores snapshots: an earlier reader may stop seeing a removed entry, so a filter may only
//! change entries that such a reader would not return anyway.

use std::sync::Arc;

/// The decision of a compaction filter for an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Keep the entry unchanged.
    Keep,
    /// Remove the entry.
    Remove,
    /// Replace the value.
    Replace(&'static [u8]),
}

/// Filters the entries of one compaction, in key order. It sees only the newest value of a key, and
/// not necessarily all keys of the compacted range. It runs on an engine thread and must not panic.
///
/// It may see entries that are already deleted. It may still remove a version because of the newer
/// version that it has last kept, if their keys differ only in the last 8 bytes: the engine checks
/// that the newer one is live, and otherwise continues the compaction with a new filter.
pub type CompactionFilter = Box<dyn FnMut(&[u8], &[u8]) -> Verdict + Send>;

/// Creates a filter for each compaction.
///
/// # Examples
/// ```
/// use std::sync::Arc;
///
/// use engine_mem::MemEngine;
/// use engine_traits::{
///     Cf, CompactionFilter, KvEngine, Peekable, Verdict, WriteBatch, WriteOptions,
/// };
///
/// fn remove_expired() -> CompactionFilter {
///     Box::new(|_key, value| match value {
///         b"expired" => Verdict::Remove,
///         _ => Verdict::Keep,
///     })
/// }
///
/// let engine = MemEngine::new();
/// engine.filter_compactions(Cf::Default, Arc::new(remove_expired))?;
///
/// let mut batch = engine.write_batch();
/// batch.put(Cf::Default, b"a", b"expired");
/// batch.put(Cf::Default, b"b", b"live");
/// engine.write(batch, &WriteOptions::SYNCED)?;
///
/// engine.compact_range(Cf::Default, None, None)?;
/// assert_eq!(engine.get(Cf::Default, b"a")?, None);
/// assert_eq!(engine.get(Cf::Default, b"b")?, Some(b"live".to_vec()));
/// # Ok::<(), engine_traits::Error>(())
/// ```
pub type CompactionFilterFactory = Arc<dyn Fn() -> CompactionFilter + Send + Sync>;
