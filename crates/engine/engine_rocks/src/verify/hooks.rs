//! The Rust side of `hooks.cc`.

#![allow(unsafe_code, reason = "calls C++; argued at each call")]

use std::ffi::{CStr, CString, OsStr, c_char};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use engine_traits::{Error, Result};
use librocksdb_sys::rocksdb_options_t;
use rocksdb::{AsRawPtr as _, Options};

use super::manifest::Tracker;
use crate::ffi;

#[repr(C)]
struct TrackerCalls {
    on_sync: unsafe extern "C" fn(&Tracker, *const c_char),
    drop_tracker: extern "C" fn(Box<Tracker>),
}

#[expect(
    improper_ctypes,
    reason = "C++ only passes the tracker back, by pointer"
)]
unsafe extern "C" {
    fn engine_rocks_listen_to_syncs(
        options: *mut rocksdb_options_t,
        tracker: Box<Tracker>,
        calls: TrackerCalls,
    );

    fn engine_rocks_skip_wal_replay(options: *mut rocksdb_options_t);

    fn engine_rocks_open_sst(
        options: *const rocksdb_options_t,
        path: *const c_char,
        error: *mut *mut c_char,
    );
}

/// Makes a database report each successful sync of a file to `tracker`.
pub(super) fn listen_to_syncs(options: &mut Options, tracker: Tracker) {
    let calls = TrackerCalls {
        on_sync,
        drop_tracker,
    };

    // SAFETY: the pointer is used only while `options` is borrowed.
    let raw_options = unsafe { options.as_raw_ptr() };
    // SAFETY: the listener owns `tracker` from now on, and passes it only to `calls`.
    unsafe { engine_rocks_listen_to_syncs(raw_options, Box::new(tracker), calls) };
}

unsafe extern "C" fn on_sync(tracker: &Tracker, path: *const c_char) {
    // SAFETY: the string is valid during the callback.
    let path = unsafe { CStr::from_ptr(path) };

    tracker.on_sync(Path::new(OsStr::from_bytes(path.to_bytes())));
}

extern "C" fn drop_tracker(_: Box<Tracker>) {}

/// Makes a database ignore the writes in its WAL. It must be opened read-only, or they are lost.
pub(super) fn skip_wal_replay(options: &mut Options) {
    // SAFETY: the pointer is used only while `options` is borrowed.
    let raw_options = unsafe { options.as_raw_ptr() };
    // SAFETY: the call has no other precondition.
    unsafe { engine_rocks_skip_wal_replay(raw_options) };
}

/// Reads the footer, the properties and the index of an SST through a new descriptor.
pub(super) fn open_sst(options: &Options, path: &Path) -> Result<()> {
    let path = CString::new(path.as_os_str().as_bytes())
        .map_err(|error| Error::InvalidArgument(error.to_string()))?;

    // SAFETY: the pointer is used only while `options` is borrowed.
    let raw_options = unsafe { options.as_raw_ptr() };

    ffi::checked(|error| {
        // SAFETY: the call keeps none of its arguments.
        unsafe { engine_rocks_open_sst(raw_options, path.as_ptr(), error) };
    })
}
