//! The scan for recent versions, which skips the SSTs that have only older ones.
//!
//! Each new SST records the greatest timestamp of its keys in a table property. An SST of an
//! earlier release lacks it, and is always read. The binding cannot set a table filter, so the
//! iterator is in `filter.cc`.

#![allow(unsafe_code, reason = "calls C++; argued at each call")]

use std::ffi::{CStr, c_char, c_void};
use std::ptr::NonNull;
use std::sync::Arc;

use engine_traits::{Cf, EngineRange, NewerEntries, Result};
use librocksdb_sys::{rocksdb_column_family_handle_t, rocksdb_options_t, rocksdb_t};
use rocksdb::{AsColumnFamilyRef as _, AsRawPtr as _, Options};

use crate::error::from_message;
use crate::reads::OwnedSnapshot;

#[derive(Clone, Copy)]
#[repr(C)]
struct RawBytes {
    data: *const u8,
    len: usize,
}

impl RawBytes {
    fn of(bytes: &[u8]) -> RawBytes {
        RawBytes {
            data: bytes.as_ptr(),
            len: bytes.len(),
        }
    }
}

unsafe extern "C" {
    fn engine_rocks_collect_max_ts(options: *mut rocksdb_options_t);

    fn engine_rocks_scan_create(
        db: *mut rocksdb_t,
        cf: *mut rocksdb_column_family_handle_t,
        sequence: u64,
        start: RawBytes,
        end: RawBytes,
        ts: u64,
    ) -> NonNull<c_void>;

    fn engine_rocks_scan_next(
        scan: NonNull<c_void>,
        key: &mut RawBytes,
        value: &mut RawBytes,
    ) -> bool;

    fn engine_rocks_scan_error(scan: NonNull<c_void>) -> *const c_char;

    fn engine_rocks_scan_destroy(scan: NonNull<c_void>);
}

/// Makes each new SST of a column family record its greatest timestamp.
pub(crate) fn collect_max_ts(options: &mut Options) {
    // SAFETY: the pointer is used only while `options` is borrowed.
    let raw_options = unsafe { options.as_raw_ptr() };
    // SAFETY: the call has no other precondition.
    unsafe { engine_rocks_collect_max_ts(raw_options) };
}

pub(crate) struct FilteredScan {
    scan: NonNull<c_void>,
    /// Keeps the database open, and the entries at the scan's sequence number.
    snapshot: Arc<OwnedSnapshot>,
}

// SAFETY: an iterator of RocksDB may move between threads, and only `&mut self` uses it.
unsafe impl Send for FilteredScan {}

impl FilteredScan {
    /// `range` must not be empty.
    pub(crate) fn new(snapshot: Arc<OwnedSnapshot>, cf: Cf, range: &EngineRange, ts: u64) -> Self {
        assert!(range.start < range.end, "RocksDB needs ordered bounds");

        let database = snapshot.database();
        let handle = database.cf(cf).inner();
        let sequence = snapshot.sequence_number();
        let start = RawBytes::of(&range.start);
        let end = RawBytes::of(&range.end);

        // SAFETY: `snapshot` keeps the database open until the scan is destroyed.
        let db = unsafe { database.db().as_raw_ptr() };
        // SAFETY: the handle belongs to that database, and the call copies the bounds.
        let scan = unsafe { engine_rocks_scan_create(db, handle, sequence, start, end, ts) };

        FilteredScan { scan, snapshot }
    }

    fn status(&self) -> Result<()> {
        // SAFETY: the scan is valid until it is dropped.
        let message = unsafe { engine_rocks_scan_error(self.scan) };
        // SAFETY: the result is a C string, which stays valid until the scan moves.
        let message = unsafe { CStr::from_ptr(message) };
        if message.is_empty() {
            return Ok(());
        }

        let error = from_message(message.to_string_lossy().into_owned());
        self.snapshot.database().record_corruption(&error);
        Err(error)
    }
}

impl NewerEntries for FilteredScan {
    fn next_entry(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        let mut key = RawBytes::of(&[]);
        let mut value = RawBytes::of(&[]);

        // SAFETY: the scan is valid until it is dropped.
        let is_valid = unsafe { engine_rocks_scan_next(self.scan, &mut key, &mut value) };
        if !is_valid {
            return self.status().map(|()| None);
        }

        // SAFETY: RocksDB keeps the key until the scan moves, which needs `&mut self`. Its slices
        // are not null, even if they are empty.
        let key = unsafe { std::slice::from_raw_parts(key.data, key.len) };
        // SAFETY: likewise.
        let value = unsafe { std::slice::from_raw_parts(value.data, value.len) };
        Ok(Some((key, value)))
    }
}

impl Drop for FilteredScan {
    fn drop(&mut self) {
        // SAFETY: the scan is not used again, and the fields are dropped only after this call.
        unsafe { engine_rocks_scan_destroy(self.scan) };
    }
}
