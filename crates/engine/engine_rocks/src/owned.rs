//! Column family handles and a cursor that own their database, and an SST writer that owns its
//! options. This is the only code that extends lifetimes.
//!
//! The binding's handles and iterators borrow the database. Ours must outlive the call that creates
//! them, so they hold the database in an [`Arc`] next to a borrow with an extended lifetime. The
//! safety argument:
//!
//! 1. The borrow points into the `Arc`'s allocation, which does not move and stays alive as long as
//!    the `Arc` in the same struct, wherever the struct itself moves. Nothing takes the database
//!    out of its `Arc` or replaces it: the fields here are private and never assigned, and the
//!    `Arc` is only cloned and dereferenced, in this crate and outside, where the type is not
//!    visible.
//! 2. Fields are dropped in declaration order: the borrower before the `Arc`.
//! 3. A value with the extended lifetime leaves its owner only with the lifetime of a borrow of
//!    that owner.

#![allow(
    unsafe_code,
    reason = "extends the lifetime of borrows; argued above and at the writer"
)]

use std::path::Path;
use std::sync::Arc;

use engine_traits::{Cf, Error, FileWriter};
use rocksdb::{
    BoundColumnFamily, DBRawIteratorWithThreadMode, Options, ReadOptions, SstFileWriter,
};

use crate::database::Db;
use crate::error::from_rocks;

/// The handle of a column family.
pub(crate) type CfHandle<'db> = Arc<BoundColumnFamily<'db>>;

/// A database with its column family handles, which the binding would look up under a lock.
pub(crate) struct OpenDb {
    /// In the order of [`Cf::ALL`].
    handles: Vec<CfHandle<'static>>,
    /// Declared after `handles`, so that it is dropped last (step 2 of the safety argument).
    db: Arc<Db>,
}

impl OpenDb {
    pub(crate) fn new(db: Db) -> engine_traits::Result<Self> {
        let db = Arc::new(db);
        // SAFETY: the database outlives the handles, which leave only with the lifetime of a borrow
        // of their owner, see 1 to 3 of the module.
        let borrowed = unsafe { extend_lifetime(&db) };

        let mut handles = Vec::new();
        for cf in Cf::ALL {
            let missing = || Error::Engine(format!("the column family {cf} is not open"));
            handles.push(borrowed.cf_handle(cf.name()).ok_or_else(missing)?);
        }
        Ok(OpenDb { handles, db })
    }

    pub(crate) fn db(&self) -> &Db {
        &self.db
    }

    pub(crate) fn cf(&self, cf: Cf) -> &CfHandle<'_> {
        &self.handles[cf.index()]
    }
}

/// A cursor for a compaction thread. It does not hold the `Database`: as its last owner, the
/// thread would close the database and wait for itself.
pub(crate) struct CompactionCursor {
    iter: DBRawIteratorWithThreadMode<'static, Db>,
    /// Declared after `iter`, so that it is dropped last (step 2 of the safety argument).
    _db: Arc<OpenDb>,
}

impl CompactionCursor {
    pub(crate) fn new(db: Arc<OpenDb>, cf: Cf, options: ReadOptions) -> Self {
        // SAFETY: the database outlives the iterator, which does not leave here, see 1 to 3 of the
        // module.
        let borrowed = unsafe { extend_lifetime(db.db()) };
        let iter = borrowed.raw_iterator_cf_opt(db.cf(cf), options);
        CompactionCursor { iter, _db: db }
    }

    /// Returns whether `key` can be read and has `value`.
    pub(crate) fn finds(&mut self, key: &[u8], value: &[u8]) -> bool {
        self.iter.seek(key);
        self.iter.item() == Some((key, value))
    }
}

/// An SST that is being written.
pub(crate) struct OwnedFileWriter {
    writer: SstFileWriter<'static>,
    /// Declared after `writer`, so that it is dropped last.
    _options: Arc<Options>,
}

impl OwnedFileWriter {
    pub(crate) fn open(options: Options, path: &Path) -> Result<Self, rocksdb::Error> {
        let options = Arc::new(options);
        // SAFETY: the options do not move, and are dropped after the writer, which never leaves the
        // struct.
        let borrowed = unsafe { &*Arc::as_ptr(&options) };
        let owned = OwnedFileWriter {
            writer: SstFileWriter::create(borrowed),
            _options: options,
        };
        owned.writer.open(path)?;
        Ok(owned)
    }
}

impl FileWriter for OwnedFileWriter {
    fn put(&mut self, key: &[u8], value: &[u8]) -> engine_traits::Result<()> {
        self.writer
            .put(key, value)
            .map_err(|error| from_rocks(&error))
    }

    fn delete(&mut self, key: &[u8]) -> engine_traits::Result<()> {
        self.writer.delete(key).map_err(|error| from_rocks(&error))
    }

    fn finish(mut self: Box<Self>) -> engine_traits::Result<()> {
        self.writer.finish().map_err(|error| from_rocks(&error))
    }
}

/// # Safety
/// The caller keeps the database alive for as long as the result, or anything made from it, is
/// used.
unsafe fn extend_lifetime(db: &Db) -> &'static Db {
    // SAFETY: the pointer comes from a reference, and the caller guarantees its lifetime.
    unsafe { &*std::ptr::from_ref(db) }
}
