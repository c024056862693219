//! Column family handles, snapshots and iterators that own their database, and an SST writer that
//! owns its options. This is the only unsafe lifetime code.
//!
//! The binding's snapshots and iterators borrow the database. Ours must outlive the call that
//! creates them, so they hold the database in an [`Arc`] next to a borrow with an extended
//! lifetime. The safety argument, for all of them:
//!
//! 1. The borrow points into the `Arc`'s allocation, which does not move and stays alive as long as
//!    the `Arc` in the same struct, wherever the struct itself moves. Nothing takes the database
//!    out of its `Arc` or replaces it: the fields here are private and never assigned, and the
//!    `Arc` is only cloned and dereferenced, in this crate and outside, where the type is not
//!    visible.
//! 2. Fields are dropped in declaration order: the borrower before the `Arc`. A snapshot is
//!    released, and an iterator destroyed, while the database is open.
//! 3. A value with the extended lifetime does not leave its owner. A snapshot is never exposed. A
//!    cursor is exposed only through a borrow of its owner, and keys and values do not outlive that
//!    borrow; but with `&mut` two cursors could be swapped between owners of two databases. The
//!    only caller of `get_mut`, `iterator`, only calls methods of the cursor.
//! 4. Read options keep a raw pointer to their snapshot, and the binding ties no lifetime to it. An
//!    iterator holds that snapshot for its own lifetime; a point read does not outlive the borrow
//!    of the handle that holds it (`engine`).

#![allow(
    unsafe_code,
    reason = "extends the lifetime of borrows; argued above and at the writer"
)]

use std::path::Path;
use std::ptr::NonNull;
use std::sync::Arc;

use engine_traits::{Cf, Error, FileWriter};
use rocksdb::{
    BoundColumnFamily, DBRawIteratorWithThreadMode, Options, ReadOptions, SnapshotWithThreadMode,
    SstFileWriter,
};

use crate::database::{Database, Db};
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

/// A cursor for a compaction thread. It does not hold the [`Database`]: as its last owner, the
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

/// A registered sequence of an open database.
pub(crate) struct OwnedSnapshot {
    snapshot: SnapshotWithThreadMode<'static, Db>,
    /// Declared after `snapshot`, so that it is dropped last (step 2 of the safety argument).
    database: Arc<Database>,
}

impl OwnedSnapshot {
    pub(crate) fn new(database: Arc<Database>) -> Self {
        // SAFETY: the database outlives the snapshot, which does not leave here, see 1 to 3 of the
        // module.
        let db = unsafe { extend_lifetime(database.db()) };
        OwnedSnapshot {
            snapshot: db.snapshot(),
            database,
        }
    }

    pub(crate) fn database(&self) -> &Arc<Database> {
        &self.database
    }

    pub(crate) fn sequence_number(&self) -> u64 {
        self.snapshot.sequence_number()
    }

    /// Makes reads with these options use this snapshot. The options must not be used after it is
    /// dropped (step 4 of the safety argument).
    pub(crate) fn apply_to(&self, options: &mut ReadOptions) {
        options.set_snapshot(&self.snapshot);
    }
}

/// A cursor over an open database.
pub(crate) struct OwnedIterator {
    /// The current key, which borrows from `iter` until that moves. A scan reads it several times,
    /// and each call into RocksDB costs two virtual calls.
    key: Option<NonNull<[u8]>>,
    iter: DBRawIteratorWithThreadMode<'static, Db>,
    /// The snapshot that `iter` reads, if any. RocksDB keeps a pointer to it in the iterator's
    /// options.
    _snapshot: Option<Arc<OwnedSnapshot>>,
    /// Declared after `iter`, so that it is dropped last (step 2 of the safety argument).
    database: Arc<Database>,
}

impl OwnedIterator {
    /// `options` read at `snapshot`, or at no snapshot when there is none.
    pub(crate) fn new(
        database: Arc<Database>,
        snapshot: Option<Arc<OwnedSnapshot>>,
        cf: Cf,
        mut options: ReadOptions,
    ) -> Self {
        if let Some(snapshot) = &snapshot {
            snapshot.apply_to(&mut options);
        }
        // SAFETY: the database outlives the iterator, which does not leave here, see 1 to 3 of the
        // module.
        let db = unsafe { extend_lifetime(database.db()) };
        let iter = db.raw_iterator_cf_opt(database.cf(cf), options);
        OwnedIterator {
            key: None,
            iter,
            _snapshot: snapshot,
            database,
        }
    }

    pub(crate) fn database(&self) -> &Database {
        &self.database
    }

    /// The cursor, for as long as this is borrowed.
    pub(crate) fn get(&self) -> &DBRawIteratorWithThreadMode<'static, Db> {
        &self.iter
    }

    /// Runs a movement, which gets the cursor and its database.
    #[inline]
    pub(crate) fn move_cursor(
        &mut self,
        movement: impl FnOnce(&mut DBRawIteratorWithThreadMode<'static, Db>, &Database),
    ) {
        self.key = None;
        movement(&mut self.iter, &self.database);
        self.key = self.iter.key().map(NonNull::from);
    }

    /// Returns the current key, or `None` if the cursor is on no entry.
    #[inline]
    pub(crate) fn key(&self) -> Option<&[u8]> {
        // SAFETY: RocksDB keeps the key, outside this struct, until the cursor moves or is dropped.
        // Both need `&mut self`, and `move_cursor` replaces the pointer.
        self.key.map(|key| unsafe { key.as_ref() })
    }
}

// SAFETY: `key` points into memory that `iter` owns, and all other fields are `Send`.
unsafe impl Send for OwnedIterator {}

// SAFETY: the memory behind `key` changes only through `&mut self`, and all other fields are
// `Sync`.
unsafe impl Sync for OwnedIterator {}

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
