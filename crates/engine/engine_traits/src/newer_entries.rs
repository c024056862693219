//! A forward scan for the entries whose keys end in a timestamp above a bound.

use crate::{EngineIterator, Result};

/// The result of [`Snapshot::newer_entries`](crate::Snapshot::newer_entries).
///
/// It yields every newer entry of its range in key order. It may also yield older ones, even
/// deleted ones, so the caller checks each timestamp itself.
pub trait NewerEntries: Send {
    /// Returns the next key and value, or `None` at the end.
    fn next_entry(&mut self) -> Result<Option<(&[u8], &[u8])>>;
}

/// The implementation for engines that can skip nothing.
pub(crate) struct AllEntries<I> {
    iter: I,
    is_positioned: bool,
}

impl<I> AllEntries<I> {
    pub(crate) fn new(iter: I) -> Self {
        AllEntries {
            iter,
            is_positioned: false,
        }
    }
}

impl<I: EngineIterator> NewerEntries for AllEntries<I> {
    fn next_entry(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        let is_valid = match self.is_positioned {
            true => self.iter.next()?,
            false => self.iter.seek_to_first()?,
        };
        self.is_positioned = true;

        Ok(is_valid.then(|| (self.iter.key(), self.iter.value())))
    }
}
