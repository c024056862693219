//! The iterator: maps bounds and limits to read options, and RocksDB's status to validity and
//! errors.

use std::sync::Arc;

use engine_traits::{Cf, EngineIterator, IterOptions, Result};
use rocksdb::{DBRawIteratorWithThreadMode, ReadOptions};

use crate::database::{Database, Db};
use crate::engine::read_tier;
use crate::owned::{OwnedIterator, OwnedSnapshot};

/// An iterator over a [`RocksEngine`](crate::RocksEngine).
pub struct RocksIterator {
    iter: OwnedIterator,
    cf: Cf,
    /// The bounds admit no key. RocksDB's behaviour with such bounds is undefined.
    empty: bool,
    within_prefix: bool,
    /// Whether the last movement ended on an entry.
    valid: bool,
}

impl RocksIterator {
    pub(crate) fn new(
        database: &Arc<Database>,
        snapshot: Option<&Arc<OwnedSnapshot>>,
        cf: Cf,
        opts: IterOptions,
    ) -> Result<Self> {
        let empty = opts.is_empty_range();
        opts.check(cf)?;
        let mut options = ReadOptions::default();
        // Without total-order seek, an iterator over a column family with prefixes skips keys that
        // its bloom filters exclude.
        options.set_total_order_seek(!opts.within_prefix);
        options.set_prefix_same_as_start(opts.within_prefix);
        options.fill_cache(opts.fill_cache);
        options.set_read_tier(read_tier(opts.only_cached));
        options.set_max_skippable_internal_keys(opts.max_skipped_internal);
        if !empty {
            if let Some(lower) = opts.lower {
                options.set_iterate_lower_bound(lower);
            }
            if let Some(upper) = opts.upper {
                options.set_iterate_upper_bound(upper);
            }
        }
        let iter = OwnedIterator::new(database.clone(), snapshot.cloned(), cf, options);
        Ok(RocksIterator {
            iter,
            cf,
            empty,
            within_prefix: opts.within_prefix,
            valid: false,
        })
    }

    /// Rejects a movement that a prefix iterator does not support.
    fn check_free(&mut self) -> Result<()> {
        IterOptions::check_free(self.within_prefix).inspect_err(|_| self.valid = false)
    }

    /// Moves the cursor, and returns whether it is on an entry. An invalid cursor has reached an
    /// end or an error.
    #[inline]
    fn move_cursor(
        &mut self,
        movement: impl FnOnce(&mut DBRawIteratorWithThreadMode<'static, Db>),
    ) -> Result<bool> {
        self.iter.move_cursor(|cursor, database| match self.cf {
            Cf::Lock => database.lock_tombstones.watch(|| movement(cursor)),
            Cf::Default | Cf::Write | Cf::Raft => movement(cursor),
        });

        self.valid = self.iter.key().is_some();
        if self.valid {
            return Ok(true);
        }
        self.iter
            .get()
            .status()
            .map_err(|error| self.iter.database().read_error(&error))?;
        Ok(false)
    }
}

impl EngineIterator for RocksIterator {
    fn seek(&mut self, key: &[u8]) -> Result<bool> {
        if self.empty {
            return Ok(false);
        }
        self.move_cursor(|cursor| cursor.seek(key))
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool> {
        self.check_free()?;
        if self.empty {
            return Ok(false);
        }
        self.move_cursor(|cursor| cursor.seek_for_prev(key))
    }

    fn seek_to_first(&mut self) -> Result<bool> {
        self.check_free()?;
        if self.empty {
            return Ok(false);
        }
        self.move_cursor(|cursor| cursor.seek_to_first())
    }

    fn seek_to_last(&mut self) -> Result<bool> {
        self.check_free()?;
        if self.empty {
            return Ok(false);
        }
        self.move_cursor(|cursor| cursor.seek_to_last())
    }

    #[inline]
    fn next(&mut self) -> Result<bool> {
        if !self.valid() {
            return Ok(false);
        }
        self.move_cursor(|cursor| cursor.next())
    }

    #[inline]
    fn prev(&mut self) -> Result<bool> {
        self.check_free()?;
        if !self.valid() {
            return Ok(false);
        }
        self.move_cursor(|cursor| cursor.prev())
    }

    #[inline]
    fn valid(&self) -> bool {
        self.valid
    }

    #[inline]
    fn key(&self) -> &[u8] {
        self.iter.key().unwrap_or_default()
    }

    #[inline]
    fn value(&self) -> &[u8] {
        self.iter.get().value().unwrap_or_default()
    }
}
