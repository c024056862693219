//! Snapshots, point reads and cursors, on RocksDB's C API.
//!
//! The binding's own borrow the database, and its read options cannot leave blobs unread. Each type
//! here keeps alive what RocksDB points to: its database, its snapshot and its bounds. A `Drop`
//! runs before the fields are dropped, so it destroys its handle while those still exist.

#![allow(unsafe_code, reason = "calls the C API; argued at each call")]

use std::ffi::{c_char, c_int};
use std::ptr;
use std::sync::Arc;

use engine_traits::{Cf, IterOptions, ReadOptions, Result};
use librocksdb_sys as sys;
use rocksdb::{AsColumnFamilyRef as _, ReadTier};

use crate::database::Database;
use crate::ffi::{checked, raw};

/// A registered sequence of an open database.
pub(crate) struct OwnedSnapshot {
    handle: *const sys::rocksdb_snapshot_t,
    database: Arc<Database>,
}

// SAFETY: a snapshot of RocksDB is immutable, and any thread may release it.
unsafe impl Send for OwnedSnapshot {}
// SAFETY: as above.
unsafe impl Sync for OwnedSnapshot {}

impl OwnedSnapshot {
    pub(crate) fn new(database: Arc<Database>) -> Self {
        // SAFETY: the database is open.
        let handle = unsafe { sys::rocksdb_create_snapshot(raw(database.db())) };

        OwnedSnapshot { handle, database }
    }

    pub(crate) fn database(&self) -> &Arc<Database> {
        &self.database
    }

    pub(crate) fn sequence_number(&self) -> u64 {
        // SAFETY: the handle is valid until `self` is dropped.
        unsafe { sys::rocksdb_snapshot_get_sequence_number(self.handle) }
    }
}

impl Drop for OwnedSnapshot {
    fn drop(&mut self) {
        // SAFETY: the handle belongs to this database, and is not used again.
        unsafe { sys::rocksdb_release_snapshot(raw(self.database.db()), self.handle) };
    }
}

/// RocksDB's read options. They only point to their snapshot and to the bytes of their bounds.
/// Each read with them must therefore keep those alive, and in place.
struct RawOptions(*mut sys::rocksdb_readoptions_t);

impl RawOptions {
    fn new(snapshot: Option<&OwnedSnapshot>, opts: &ReadOptions) -> Self {
        let tier = match opts.only_cached {
            true => ReadTier::BlockCache,
            false => ReadTier::All,
        };

        // SAFETY: the call has no precondition.
        let handle = unsafe { sys::rocksdb_readoptions_create() };
        // SAFETY: the handle is valid.
        unsafe { sys::rocksdb_readoptions_set_fill_cache(handle, opts.fill_cache.into()) };
        // SAFETY: as above.
        unsafe { sys::rocksdb_readoptions_set_read_tier(handle, tier as c_int) };

        if let Some(snapshot) = snapshot {
            // SAFETY: both handles are valid.
            unsafe { sys::rocksdb_readoptions_set_snapshot(handle, snapshot.handle) };
        }
        RawOptions(handle)
    }

    fn for_cursor(snapshot: Option<&OwnedSnapshot>, opts: &IterOptions) -> Self {
        let shared = ReadOptions {
            fill_cache: opts.fill_cache,
            only_cached: opts.only_cached,
        };
        let options = RawOptions::new(snapshot, &shared);
        let handle = options.0;

        // Without total-order seek, a cursor over a column family with prefixes skips keys that its
        // bloom filters exclude.
        let is_total_order = u8::from(!opts.within_prefix);
        let is_within_prefix = u8::from(opts.within_prefix);
        let skips_blobs = u8::from(opts.key_only);
        let skipped_max = opts.max_skipped_internal;

        // SAFETY: the handle is valid.
        unsafe { sys::rocksdb_readoptions_set_total_order_seek(handle, is_total_order) };
        // SAFETY: as above.
        unsafe { sys::rocksdb_readoptions_set_prefix_same_as_start(handle, is_within_prefix) };
        // SAFETY: as above.
        unsafe { sys::rocksdb_readoptions_set_allow_unprepared_value(handle, skips_blobs) };
        // SAFETY: as above.
        unsafe { sys::rocksdb_readoptions_set_max_skippable_internal_keys(handle, skipped_max) };

        if let Some((key, len)) = opts.lower.as_deref().map(raw_parts) {
            // SAFETY: as above.
            unsafe { sys::rocksdb_readoptions_set_iterate_lower_bound(handle, key, len) };
        }
        if let Some((key, len)) = opts.upper.as_deref().map(raw_parts) {
            // SAFETY: as above.
            unsafe { sys::rocksdb_readoptions_set_iterate_upper_bound(handle, key, len) };
        }
        options
    }
}

impl Drop for RawOptions {
    fn drop(&mut self) {
        // SAFETY: the handle is not used again.
        unsafe { sys::rocksdb_readoptions_destroy(self.0) };
    }
}

fn raw_parts(key: &[u8]) -> (*const c_char, usize) {
    (key.as_ptr().cast(), key.len())
}

/// # Safety
/// Unless `len` is 0, `data` must point to so many bytes, which stay unchanged during `'a`.
#[inline]
unsafe fn as_slice<'a>(data: *const c_char, len: usize) -> &'a [u8] {
    if len == 0 {
        return &[];
    }

    // SAFETY: the caller guarantees it.
    unsafe { std::slice::from_raw_parts(data.cast(), len) }
}

/// The result of a point read. It may pin a block in the database's cache.
pub(crate) struct PinnedValue<'db> {
    handle: *mut sys::rocksdb_pinnableslice_t,
    _database: &'db Database,
}

impl<'db> PinnedValue<'db> {
    /// Reads a key at `snapshot`, or in the current state if there is none.
    pub(crate) fn get(
        database: &'db Database,
        snapshot: Option<&OwnedSnapshot>,
        cf: Cf,
        key: &[u8],
        opts: &ReadOptions,
    ) -> Result<Option<Self>> {
        let options = RawOptions::new(snapshot, opts);
        let db = raw(database.db());
        let cf = database.cf(cf).inner();
        let (key, len) = raw_parts(key);

        let mut handle = ptr::null_mut();
        let outcome = checked(|error| {
            // SAFETY: the database, the snapshot and the key are borrowed during the call.
            handle = unsafe { sys::rocksdb_get_pinned_cf(db, options.0, cf, key, len, error) };
        });
        outcome.inspect_err(|error| database.record_corruption(error))?;

        if handle.is_null() {
            return Ok(None);
        }
        Ok(Some(PinnedValue {
            handle,
            _database: database,
        }))
    }

    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        let mut len = 0;

        // SAFETY: the handle is valid until `self` is dropped.
        let data = unsafe { sys::rocksdb_pinnableslice_value(self.handle, &raw mut len) };
        // SAFETY: so is the value.
        unsafe { as_slice(data, len) }
    }
}

impl Drop for PinnedValue<'_> {
    fn drop(&mut self) {
        // SAFETY: the handle is not used again.
        unsafe { sys::rocksdb_pinnableslice_destroy(self.handle) };
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Seek<'a> {
    AtOrAfter(&'a [u8]),
    AtOrBefore(&'a [u8]),
    First,
    Last,
}

/// What a cursor reads, and keeps alive.
pub(crate) enum ReadSource {
    Snapshot(Arc<OwnedSnapshot>),
    Current(Arc<Database>),
}

impl ReadSource {
    fn snapshot(&self) -> Option<&OwnedSnapshot> {
        match self {
            ReadSource::Snapshot(snapshot) => Some(snapshot),
            ReadSource::Current(_) => None,
        }
    }

    fn database(&self) -> &Database {
        match self {
            ReadSource::Snapshot(snapshot) => snapshot.database(),
            ReadSource::Current(database) => database,
        }
    }
}

/// An iterator of RocksDB. Each movement returns whether it has ended on an entry.
pub(crate) struct Cursor {
    handle: *mut sys::rocksdb_iterator_t,
    /// The current key, if there is one. A scan reads it several times, and each call into RocksDB
    /// costs two virtual calls.
    key: Option<(*const c_char, usize)>,
    cf: Cf,
    _options: RawOptions,
    /// A move of the cursor does not move the bytes of the bounds.
    _bounds: IterOptions,
    source: ReadSource,
}

// SAFETY: an iterator of RocksDB may move between threads.
unsafe impl Send for Cursor {}
// SAFETY: the calls through `&self` change nothing.
unsafe impl Sync for Cursor {}

impl Cursor {
    pub(crate) fn new(source: ReadSource, cf: Cf, opts: IterOptions) -> Self {
        let options = RawOptions::for_cursor(source.snapshot(), &opts);
        let database = source.database();
        let db = raw(database.db());
        let cf_handle = database.cf(cf).inner();

        // SAFETY: the cursor owns all that the iterator points to.
        let handle = unsafe { sys::rocksdb_create_iterator_cf(db, options.0, cf_handle) };

        Cursor {
            handle,
            key: None,
            cf,
            _options: options,
            _bounds: opts,
            source,
        }
    }

    #[inline]
    pub(crate) fn seek(&mut self, target: Seek<'_>) -> Result<bool> {
        self.move_by(|handle| match target {
            // SAFETY: the handle is valid, and RocksDB copies the key.
            Seek::AtOrAfter(key) => unsafe {
                sys::rocksdb_iter_seek(handle, key.as_ptr().cast(), key.len());
            },
            // SAFETY: as above.
            Seek::AtOrBefore(key) => unsafe {
                sys::rocksdb_iter_seek_for_prev(handle, key.as_ptr().cast(), key.len());
            },
            // SAFETY: the handle is valid.
            Seek::First => unsafe { sys::rocksdb_iter_seek_to_first(handle) },
            // SAFETY: as above.
            Seek::Last => unsafe { sys::rocksdb_iter_seek_to_last(handle) },
        })
    }

    #[inline]
    pub(crate) fn next(&mut self) -> Result<bool> {
        if !self.is_valid() {
            return Ok(false);
        }

        // SAFETY: the iterator is on an entry.
        self.move_by(|handle| unsafe { sys::rocksdb_iter_next(handle) })
    }

    #[inline]
    pub(crate) fn prev(&mut self) -> Result<bool> {
        if !self.is_valid() {
            return Ok(false);
        }

        // SAFETY: the iterator is on an entry.
        self.move_by(|handle| unsafe { sys::rocksdb_iter_prev(handle) })
    }

    #[inline]
    fn move_by(&mut self, movement: impl FnOnce(*mut sys::rocksdb_iterator_t)) -> Result<bool> {
        let handle = self.handle;

        self.invalidate();
        match self.cf {
            Cf::Lock => self
                .source
                .database()
                .lock_tombstones
                .watch(|| movement(handle)),
            Cf::Default | Cf::Write | Cf::Raft => movement(handle),
        }

        // SAFETY: the handle is valid.
        if unsafe { sys::rocksdb_iter_valid(handle) } == 0 {
            return self.status().map(|()| false);
        }

        let mut len = 0;
        // SAFETY: the iterator is on an entry.
        let data = unsafe { sys::rocksdb_iter_key(handle, &raw mut len) };

        self.key = Some((data, len));
        Ok(true)
    }

    /// Tells an end of the range from an error.
    fn status(&self) -> Result<()> {
        // SAFETY: the handle is valid.
        let status = checked(|error| unsafe { sys::rocksdb_iter_get_error(self.handle, error) });

        status.inspect_err(|error| self.source.database().record_corruption(error))
    }

    /// Leaves the current entry. Only a seek finds another one.
    #[inline]
    pub(crate) fn invalidate(&mut self) {
        self.key = None;
    }

    #[inline]
    pub(crate) fn is_valid(&self) -> bool {
        self.key.is_some()
    }

    #[inline]
    pub(crate) fn key(&self) -> Option<&[u8]> {
        // SAFETY: RocksDB keeps the key until the iterator moves, which needs `&mut self`.
        self.key.map(|(data, len)| unsafe { as_slice(data, len) })
    }

    /// With [`IterOptions::key_only`], the value of a blob is empty.
    #[inline]
    pub(crate) fn value(&self) -> Option<&[u8]> {
        if !self.is_valid() {
            return None;
        }

        let mut len = 0;
        // SAFETY: the iterator is on an entry.
        let data = unsafe { sys::rocksdb_iter_value(self.handle, &raw mut len) };
        // SAFETY: RocksDB keeps the value until the iterator moves, which needs `&mut self`.
        Some(unsafe { as_slice(data, len) })
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        // SAFETY: the handle is not used again.
        unsafe { sys::rocksdb_iter_destroy(self.handle) };
    }
}
