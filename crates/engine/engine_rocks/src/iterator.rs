//! The iterator: keeps a cursor from the movements that RocksDB leaves undefined.

use engine_traits::{Cf, EngineIterator, IterOptions, Result};

use crate::reads::{Cursor, ReadSource, Seek};

/// An iterator over a [`RocksEngine`](crate::RocksEngine).
pub struct RocksIterator {
    cursor: Cursor,
    /// The bounds admit no key. RocksDB's behaviour with such bounds is undefined.
    empty: bool,
    within_prefix: bool,
}

impl RocksIterator {
    pub(crate) fn new(source: ReadSource, cf: Cf, mut opts: IterOptions) -> Result<Self> {
        opts.check(cf)?;

        let empty = opts.is_empty_range();
        if empty {
            opts.lower = None;
            opts.upper = None;
        }

        Ok(RocksIterator {
            empty,
            within_prefix: opts.within_prefix,
            cursor: Cursor::new(source, cf, opts),
        })
    }

    /// Rejects a movement that a prefix iterator does not support.
    fn check_free(&mut self) -> Result<()> {
        IterOptions::check_free(self.within_prefix).inspect_err(|_| self.cursor.invalidate())
    }

    #[inline]
    fn seek_to(&mut self, target: Seek<'_>) -> Result<bool> {
        if self.empty {
            return Ok(false);
        }
        self.cursor.seek(target)
    }
}

impl EngineIterator for RocksIterator {
    fn seek(&mut self, key: &[u8]) -> Result<bool> {
        self.seek_to(Seek::AtOrAfter(key))
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool> {
        self.check_free()?;
        self.seek_to(Seek::AtOrBefore(key))
    }

    fn seek_to_first(&mut self) -> Result<bool> {
        self.check_free()?;
        self.seek_to(Seek::First)
    }

    fn seek_to_last(&mut self) -> Result<bool> {
        self.check_free()?;
        self.seek_to(Seek::Last)
    }

    #[inline]
    fn next(&mut self) -> Result<bool> {
        self.cursor.next()
    }

    #[inline]
    fn prev(&mut self) -> Result<bool> {
        self.check_free()?;
        self.cursor.prev()
    }

    #[inline]
    fn valid(&self) -> bool {
        self.cursor.is_valid()
    }

    #[inline]
    fn key(&self) -> &[u8] {
        self.cursor.key().unwrap_or_default()
    }

    #[inline]
    fn value(&self) -> &[u8] {
        self.cursor.value().unwrap_or_default()
    }
}
