//! The calls of RocksDB's C API that the binding does not wrap, and that of `ingest.cc`.
//!
//! Every function borrows the database and the column family, so their pointers are valid during
//! the call. RocksDB keeps no pointer to an argument, unless a comment says so.

#![allow(unsafe_code, reason = "calls the C API; argued at each call")]

use std::cell::Cell;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engine_traits::{Error, Result};
use librocksdb_sys as sys;
use rocksdb::{AsColumnFamilyRef, AsRawPtr as _, Options};
use runtime::Priority;

use crate::corruption::CorruptFiles;
use crate::database::Db;
use crate::error::from_message;
use crate::owned::CfHandle;

/// The flag of a size approximation that selects the memtables.
const INCLUDE_MEMTABLES: u8 = 1;

/// The reason of a background error that a compaction has caused.
const REASON_COMPACTION: u32 = 1;

/// The index of the database's only data directory.
const DATA_PATH_ID: i32 = 0;

pub(crate) fn raw(db: &Db) -> *mut sys::rocksdb_t {
    // SAFETY: the callers use the pointer only while they borrow `db`, and do not close it.
    unsafe { db.as_raw_ptr() }
}

/// Runs a call that reports its error through an out parameter.
pub(crate) fn checked(call: impl FnOnce(*mut *mut c_char)) -> Result<()> {
    let mut message = ptr::null_mut();
    call(&raw mut message);
    if message.is_null() {
        return Ok(());
    }

    // SAFETY: RocksDB has stored a C string, which the caller owns.
    let text = unsafe { CStr::from_ptr(message) };
    let error = from_message(text.to_string_lossy().into_owned());
    // SAFETY: the string is not used again.
    unsafe { sys::rocksdb_free(message.cast()) };
    Err(error)
}

fn c_strings(paths: &[impl AsRef<Path>]) -> Result<Vec<CString>> {
    paths
        .iter()
        .map(|path| CString::new(path.as_ref().as_os_str().as_bytes()))
        .map(|string| string.map_err(|error| Error::InvalidArgument(error.to_string())))
        .collect()
}

/// Estimates the bytes of `[start, end)` in the memtables.
pub(crate) fn memtable_bytes(
    db: &Db,
    cf: &impl AsColumnFamilyRef,
    start: &[u8],
    end: &[u8],
) -> Result<u64> {
    let range_count = 1;
    let mut bytes = 0;

    // SAFETY: each array has `range_count` elements, and each key has the given length.
    checked(|error| unsafe {
        sys::rocksdb_approximate_sizes_cf_with_flags(
            raw(db),
            cf.inner(),
            range_count,
            &start.as_ptr().cast(),
            &start.len(),
            &end.as_ptr().cast(),
            &end.len(),
            INCLUDE_MEMTABLES,
            &raw mut bytes,
            error,
        );
    })?;
    Ok(bytes)
}

/// When RocksDB verifies the block checksums of an external SST.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verify {
    /// It reads the whole file first, and rejects a corrupt one.
    BeforeIngest,
    /// It verifies a block when a reader needs it.
    OnRead,
}

/// It mirrors the struct of the same name in `ingest.cc`.
#[repr(C)]
struct ExternalFile {
    cf: *mut sys::rocksdb_column_family_handle_t,
    path: *const c_char,
}

unsafe extern "C" {
    fn engine_rocks_ingest(
        db: *mut sys::rocksdb_t,
        files: *const ExternalFile,
        count: usize,
        verifies_checksums: bool,
        error: *mut *mut c_char,
    );
}

/// Moves external SSTs into their column families, atomically.
pub(crate) fn ingest(db: &Db, files: &[(&CfHandle<'_>, PathBuf)], verify: Verify) -> Result<()> {
    let paths: Vec<&PathBuf> = files.iter().map(|(_, path)| path).collect();
    let paths = c_strings(&paths)?;

    let mut external_files = Vec::with_capacity(files.len());
    for ((cf, _), path) in files.iter().zip(&paths) {
        external_files.push(ExternalFile {
            cf: cf.inner(),
            path: path.as_ptr(),
        });
    }

    // SAFETY: `external_files` has the given length, and `paths` keeps its strings alive.
    checked(|error| unsafe {
        engine_rocks_ingest(
            raw(db),
            external_files.as_ptr(),
            external_files.len(),
            verify == Verify::BeforeIngest,
            error,
        );
    })
}

/// Compacts the named SSTs, and the older ones that they overlap, into `output_level`.
pub(crate) fn compact_files(
    db: &Db,
    cf: &impl AsColumnFamilyRef,
    names: &[impl AsRef<Path>],
    output_level: i32,
    output_file_bytes: u64,
) -> Result<()> {
    let names = c_strings(names)?;
    let pointers: Vec<_> = names.iter().map(|name| name.as_ptr()).collect();

    // SAFETY: the call has no precondition.
    let options = unsafe { sys::rocksdb_compaction_options_create() };
    // SAFETY: `options` is valid until it is destroyed below.
    unsafe {
        sys::rocksdb_compaction_options_set_output_file_size_limit(options, output_file_bytes)
    };

    // SAFETY: `pointers` has the given length, and `names` keeps its strings alive. The three out
    // parameters that describe the output are optional.
    let compacted = checked(|error| unsafe {
        sys::rocksdb_compact_files_cf(
            raw(db),
            cf.inner(),
            options,
            pointers.as_ptr(),
            pointers.len(),
            output_level,
            DATA_PATH_ID,
            ptr::null_mut(),
            ptr::null_mut(),
            ptr::null_mut(),
            error,
        );
    });

    // SAFETY: `options` is not used again.
    unsafe { sys::rocksdb_compaction_options_destroy(options) };
    compacted
}

/// When a flush call returns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flush {
    /// When the memtables are immutable.
    Start,
    /// When the SSTs are durable.
    Wait,
}

/// Flushes the memtables of some column families.
pub(crate) fn flush(db: &Db, cfs: &[&impl AsColumnFamilyRef], flush: Flush) -> Result<()> {
    let mut handles: Vec<_> = cfs.iter().map(|cf| cf.inner()).collect();
    let count = c_int::try_from(handles.len()).expect("there are few column families");

    // SAFETY: the call has no precondition.
    let options = unsafe { sys::rocksdb_flushoptions_create() };
    // SAFETY: `options` is valid until it is destroyed below.
    unsafe { sys::rocksdb_flushoptions_set_wait(options, u8::from(flush == Flush::Wait)) };

    // By default the call first waits until level 0 is short. A corrupt SST there would block the
    // synced write that begins its repair.
    // SAFETY: as above.
    unsafe { sys::rocksdb_flushoptions_set_allow_write_stall(options, u8::from(true)) };

    // SAFETY: `handles` has `count` elements.
    let flushed = checked(|error| unsafe {
        sys::rocksdb_flush_cfs(raw(db), options, handles.as_mut_ptr(), count, error);
    });

    // SAFETY: `options` is not used again.
    unsafe { sys::rocksdb_flushoptions_destroy(options) };
    flushed
}

/// Adds an event listener that raises `last_flushed` to the highest sequence number of each flush,
/// once the flush is durable.
pub(crate) fn listen_to_flushes(options: &mut Options, last_flushed: Arc<AtomicU64>) {
    let state = Arc::into_raw(last_flushed).cast_mut().cast();

    // SAFETY: the listener owns `state` until it calls `drop_state`. It calls every callback
    // without a null check, so all are given.
    let listener = unsafe {
        sys::rocksdb_eventlistener_create(
            state,
            Some(drop_state::<AtomicU64>),
            Some(ignore_db_event), // flush begins
            Some(on_flush_completed),
            Some(ignore_db_event), // compaction begins
            Some(ignore_db_event), // compaction completed
            Some(ignore_event),    // subcompaction begins
            Some(ignore_event),    // subcompaction completed
            Some(ignore_db_event), // file ingested
            Some(ignore_background_error),
            Some(ignore_event), // write stall changed
            Some(ignore_event), // memtable sealed
        )
    };

    // SAFETY: the pointer is used only while `options` is borrowed.
    let raw_options = unsafe { options.as_raw_ptr() };
    // SAFETY: the options take ownership of the listener, which is not used again.
    unsafe { sys::rocksdb_options_add_eventlistener(raw_options, listener) };
}

/// Adds an event listener that lowers the priority of the compaction threads, and reports the
/// outcome of compactions to `corrupt_files`.
pub(crate) fn listen_to_compactions(options: &mut Options, corrupt_files: Arc<CorruptFiles>) {
    let state = Arc::into_raw(corrupt_files).cast_mut().cast();

    // SAFETY: the listener owns `state` until it calls `drop_state`. It calls every callback
    // without a null check, so all are given.
    let listener = unsafe {
        sys::rocksdb_eventlistener_create(
            state,
            Some(drop_state::<CorruptFiles>),
            Some(ignore_db_event), // flush begins
            Some(ignore_db_event), // flush completed
            Some(on_compaction_begin),
            Some(on_compaction_completed),
            Some(ignore_event),    // subcompaction begins
            Some(ignore_event),    // subcompaction completed
            Some(ignore_db_event), // file ingested
            Some(on_background_error),
            Some(ignore_event), // write stall changed
            Some(ignore_event), // memtable sealed
        )
    };

    // SAFETY: the pointer is used only while `options` is borrowed.
    let raw_options = unsafe { options.as_raw_ptr() };
    // SAFETY: the options take ownership of the listener, which is not used again.
    unsafe { sys::rocksdb_options_add_eventlistener(raw_options, listener) };
}

extern "C" fn ignore_event<Info>(_: *mut c_void, _: *const Info) {}

extern "C" fn ignore_db_event<Info>(_: *mut c_void, _: *mut sys::rocksdb_t, _: *const Info) {}

extern "C" fn ignore_background_error(_: *mut c_void, _: u32, _: *mut sys::rocksdb_status_ptr_t) {}

unsafe extern "C" fn drop_state<State>(state: *mut c_void) {
    // SAFETY: `state` comes from `Arc::into_raw`, and the listener is destroyed once.
    drop(unsafe { Arc::from_raw(state.cast::<State>()) });
}

unsafe extern "C" fn on_flush_completed(
    state: *mut c_void,
    _: *mut sys::rocksdb_t,
    flush: *const sys::rocksdb_flushjobinfo_t,
) {
    // SAFETY: the listener keeps `state` alive.
    let last_flushed = unsafe { &*state.cast::<AtomicU64>() };
    // SAFETY: `flush` is valid during the callback.
    let sequence_number = unsafe { sys::rocksdb_flushjobinfo_largest_seqno(flush) };

    last_flushed.fetch_max(sequence_number, Ordering::SeqCst);
}

/// RocksDB calls this only on the threads of its pool, which do not flush. Its own option for a
/// lower priority gives them so little of a busy core that level 0 would never shrink.
extern "C" fn on_compaction_begin(
    _: *mut c_void,
    _: *mut sys::rocksdb_t,
    _: *const sys::rocksdb_compactionjobinfo_t,
) {
    thread_local! {
        static HAS_LOW_PRIORITY: Cell<bool> = const { Cell::new(false) };
    }

    if !HAS_LOW_PRIORITY.replace(true) {
        Priority::Low.apply_to_current_thread();
    }
}

unsafe extern "C" fn on_compaction_completed(
    state: *mut c_void,
    _: *mut sys::rocksdb_t,
    _: *const sys::rocksdb_compactionjobinfo_t,
) {
    // SAFETY: the listener keeps `state` alive.
    let corrupt_files = unsafe { &*state.cast::<CorruptFiles>() };
    corrupt_files.notify_compaction_completed();
}

unsafe extern "C" fn on_background_error(
    state: *mut c_void,
    reason: u32,
    status: *mut sys::rocksdb_status_ptr_t,
) {
    // SAFETY: the listener keeps `state` alive.
    let corrupt_files = unsafe { &*state.cast::<CorruptFiles>() };
    // SAFETY: `status` is valid during the callback.
    let outcome = checked(|error| unsafe { sys::rocksdb_status_ptr_get_error(status, error) });

    // RocksDB would reject all writes from now on. A failed compaction has changed nothing, so the
    // engine can go on, and RocksDB retries the compaction after a second.
    if reason == REASON_COMPACTION && outcome.is_err_and(|error| corrupt_files.record(&error)) {
        // SAFETY: as above.
        unsafe { sys::rocksdb_reset_status(status) };
    }
}

/// Changes one option of the whole database.
pub(crate) fn set_db_option(db: &Db, name: &CStr, value: i32) -> Result<()> {
    let value = CString::new(value.to_string()).unwrap_or_default();
    let option_count = 1;

    // SAFETY: each array has `option_count` C strings.
    checked(|error| unsafe {
        sys::rocksdb_set_db_options(
            raw(db),
            option_count,
            &name.as_ptr(),
            &value.as_ptr(),
            error,
        );
    })
}
