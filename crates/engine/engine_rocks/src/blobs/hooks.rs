//! The Rust side of `hooks.cc`: the calls and extension points of RocksDB that its C API lacks.

#![allow(unsafe_code, reason = "calls C++; argued at each call")]

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::{c_char, c_void};

use engine_traits::{Cf, Result};
use librocksdb_sys::{rocksdb_column_family_handle_t, rocksdb_options_t, rocksdb_t};
use rocksdb::{AsColumnFamilyRef as _, AsRawPtr as _, Options};

use super::references::{Collector, PROPERTY_NAME};
use super::{FileNumber, file_number};
use crate::database::{Database, Db};
use crate::ffi;

#[repr(C)]
struct Bytes {
    data: *const u8,
    len: usize,
}

impl Bytes {
    fn of(bytes: &[u8]) -> Bytes {
        Bytes {
            data: bytes.as_ptr(),
            len: bytes.len(),
        }
    }

    /// # Safety
    /// The bytes must stay valid for as long as `self` is borrowed.
    unsafe fn as_slice(&self) -> &[u8] {
        // SAFETY: the caller guarantees it. RocksDB's slices are not null, even if they are empty.
        unsafe { std::slice::from_raw_parts(self.data, self.len) }
    }
}

#[repr(C)]
struct CollectorCalls {
    property_name: *const c_char,
    create: extern "C" fn() -> *mut c_void,
    add: unsafe extern "C" fn(*mut c_void, Bytes, Bytes),
    finish: unsafe extern "C" fn(*mut c_void) -> Bytes,
    destroy: unsafe extern "C" fn(*mut c_void),
}

unsafe extern "C" {
    fn engine_rocks_add_collector(options: *mut rocksdb_options_t, calls: CollectorCalls);

    fn engine_rocks_hide_blobs_from_filter(options: *mut rocksdb_options_t);

    fn engine_rocks_listen_to_reads(
        options: *mut rocksdb_options_t,
        on_read: unsafe extern "C" fn(Bytes),
    );

    fn engine_rocks_remove_files_of_failed_compactions(options: *mut rocksdb_options_t);

    fn engine_rocks_list_blob_files(
        db: *mut rocksdb_t,
        files: *mut c_void,
        add: unsafe extern "C" fn(*mut c_void, FileNumber, u64),
    );

    fn engine_rocks_compact_range(
        db: *mut rocksdb_t,
        cf: *mut rocksdb_column_family_handle_t,
        start: Option<&Bytes>,
        end: Option<&Bytes>,
        blob_age_cutoff: Option<&f64>,
        error: *mut *mut c_char,
    );
}

thread_local! {
    static LAST_FILE_READ: Cell<Option<FileNumber>> = const { Cell::new(None) };
}

fn raw(options: &mut Options) -> *mut rocksdb_options_t {
    // SAFETY: the callers use the pointer only while they borrow `options`.
    unsafe { options.as_raw_ptr() }
}

/// Compacts a range down to the last level, which it rewrites too, beside other compactions. With
/// `blob_age_cutoff`, it relocates the blobs of that fraction of the oldest blob files.
pub(crate) fn compact_range(
    database: &Database,
    cf: Cf,
    (start, end): (Option<&[u8]>, Option<&[u8]>),
    blob_age_cutoff: Option<f64>,
) -> Result<()> {
    let db = ffi::raw(database.db());
    let cf = database.cf(cf).inner();
    let start = start.map(Bytes::of);
    let end = end.map(Bytes::of);
    let cutoff = blob_age_cutoff.as_ref();

    // SAFETY: the database and the bounds are borrowed during the call.
    ffi::checked(|error| unsafe {
        engine_rocks_compact_range(db, cf, start.as_ref(), end.as_ref(), cutoff, error);
    })
}

/// Makes each new SST of a column family record its blobs in a table property.
pub(super) fn collect_references(options: &mut Options) {
    let calls = CollectorCalls {
        property_name: PROPERTY_NAME.as_ptr(),
        create: create_collector,
        add: add_to_collector,
        finish: finish_collector,
        destroy: destroy_collector,
    };

    // SAFETY: the name is static, and the calls belong together.
    unsafe { engine_rocks_add_collector(raw(options), calls) };
}

extern "C" fn create_collector() -> *mut c_void {
    Box::into_raw(Box::<Collector>::default()).cast()
}

unsafe extern "C" fn add_to_collector(collector: *mut c_void, key: Bytes, blob_index: Bytes) {
    // SAFETY: it comes from `create_collector`, and one thread at a time adds to an SST.
    let collector = unsafe { &mut *collector.cast::<Collector>() };
    // SAFETY: the key is valid during the callback.
    let key = unsafe { key.as_slice() };
    // SAFETY: so is the blob index.
    let blob_index = unsafe { blob_index.as_slice() };

    collector.add(key, blob_index);
}

/// The caller copies the result before it uses the collector again.
unsafe extern "C" fn finish_collector(collector: *mut c_void) -> Bytes {
    // SAFETY: as in `add_to_collector`.
    let collector = unsafe { &mut *collector.cast::<Collector>() };
    let property = collector.finish();

    Bytes {
        data: property.as_ptr(),
        len: property.len(),
    }
}

unsafe extern "C" fn destroy_collector(collector: *mut c_void) {
    // SAFETY: it comes from `create_collector`, and is destroyed once.
    drop(unsafe { Box::from_raw(collector.cast::<Collector>()) });
}

/// Keeps compactions from reading blobs for the filter, whose factory `options` must have already.
pub(super) fn hide_blobs_from_filter(options: &mut Options) {
    // SAFETY: the call has no other precondition.
    unsafe { engine_rocks_hide_blobs_from_filter(raw(options)) };
}

/// Makes a compaction that fails remove the blob file that it was writing.
pub(crate) fn remove_files_of_failed_compactions(options: &mut Options) {
    // SAFETY: the call has no precondition.
    unsafe { engine_rocks_remove_files_of_failed_compactions(raw(options)) };
}

/// Makes a database record the reads for [`take_last_file_read`].
pub(crate) fn listen_to_reads(options: &mut Options) {
    // SAFETY: the call has no precondition.
    unsafe { engine_rocks_listen_to_reads(raw(options), on_read) };
}

unsafe extern "C" fn on_read(path: Bytes) {
    // SAFETY: the path is valid during the callback.
    let path = unsafe { path.as_slice() };

    let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    if let Some(number) = str::from_utf8(name).ok().and_then(file_number) {
        LAST_FILE_READ.set(Some(number));
    }
}

/// Returns the blob file that RocksDB has last read on this thread, and forgets it.
pub(super) fn take_last_file_read() -> Option<FileNumber> {
    LAST_FILE_READ.take()
}

/// Returns the blob files that the manifest names now, each with its size in bytes.
pub(crate) fn live_files(db: &Db) -> BTreeMap<FileNumber, u64> {
    let mut files = BTreeMap::new();

    // SAFETY: the pointer is used only while `db` is borrowed.
    let raw_db = unsafe { db.as_raw_ptr() };
    // SAFETY: `files` has the type that `add_file` expects, and outlives the call.
    unsafe { engine_rocks_list_blob_files(raw_db, (&raw mut files).cast(), add_file) };

    files
}

unsafe extern "C" fn add_file(files: *mut c_void, number: FileNumber, bytes: u64) {
    // SAFETY: it comes from `live_files`, which does not use it meanwhile.
    let files = unsafe { &mut *files.cast::<BTreeMap<FileNumber, u64>>() };

    files.insert(number, bytes);
}
