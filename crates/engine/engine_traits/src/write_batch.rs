//! The write batch trait.

use crate::{Cf, Result};

/// An ordered list of writes that is applied atomically. A later write to a key overrides an
/// earlier one.
///
/// A batch has no effect until it is passed to [`KvEngine::write`](crate::KvEngine::write).
///
/// # Examples
/// ```
/// use engine_mem::MemEngine;
/// use engine_traits::{Cf, KvEngine, Peekable, WriteBatch, WriteOptions};
///
/// let engine = MemEngine::new();
/// let mut batch = engine.write_batch();
/// batch.put(Cf::Write, b"key", b"kept");
///
/// batch.set_save_point();
/// batch.put(Cf::Lock, b"key", b"undone");
/// batch.rollback_to_save_point()?;
///
/// engine.write(batch, &WriteOptions::SYNCED)?;
/// assert_eq!(engine.get(Cf::Write, b"key")?, Some(b"kept".to_vec()));
/// assert_eq!(engine.get(Cf::Lock, b"key")?, None);
/// # Ok::<(), engine_traits::Error>(())
/// ```
pub trait WriteBatch: Send + Sized + 'static {
    /// Sets `key` to `value`.
    fn put(&mut self, cf: Cf, key: &[u8], value: &[u8]);

    /// Removes `key`, which need not exist.
    fn delete(&mut self, cf: Cf, key: &[u8]);

    /// Removes every key in `[start, end)` that exists when the batch is applied or was put earlier
    /// in it. Has no effect if `end` is not above `start`.
    fn delete_range(&mut self, cf: Cf, start: &[u8], end: &[u8]);

    /// Returns whether the batch has no operations.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of operations.
    fn len(&self) -> usize;

    /// Returns the size of the batch in bytes, which is about what it adds to the WAL.
    fn byte_size(&self) -> usize;

    /// Removes all operations and save points.
    fn clear(&mut self);

    /// Appends the operations of `other`. The save points of `other` are dropped; those of `self`
    /// stay.
    fn append(&mut self, other: Self);

    /// Pushes a save point for the current contents.
    fn set_save_point(&mut self);

    /// Removes the last save point and the operations after it. Fails if there is none.
    fn rollback_to_save_point(&mut self) -> Result<()>;

    /// Removes the last save point and keeps the operations after it. Fails if there is none.
    fn pop_save_point(&mut self) -> Result<()>;
}
