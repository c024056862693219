//! The Rust side of `file_system.cc`.
//!
//! A callback reports a failure in the `Status` that it gets. A panic in one ends the process.

#![allow(unsafe_code, reason = "calls C++; argued at each call")]

use std::ffi::{CStr, OsStr, c_char, c_void};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::ptr;

use data_files::{Content, DataFiles, HEADER_BYTES};
use librocksdb_sys::rocksdb_env_t;
use rocksdb::Env;

/// A `rocksdb::IOStatus`.
type Status = c_void;
type Header = [u8; HEADER_BYTES as usize];

#[repr(C)]
enum Failure {
    Io,
    NotFound,
    NoSpace,
    Corruption,
}

#[repr(C)]
struct FileCalls {
    header_bytes: usize,
    new_header: extern "C" fn(&DataFiles, &mut Header, *mut Status) -> Option<Box<Content>>,
    read_header:
        unsafe extern "C" fn(&DataFiles, *const c_char, *mut Status) -> Option<Box<Content>>,
    size: unsafe extern "C" fn(&DataFiles, *const c_char, *mut Status) -> u64,
    apply: unsafe extern "C" fn(&Content, u64, *mut u8, usize, *mut Status),
    drop_content: extern "C" fn(Box<Content>),
    drop_files: extern "C" fn(Box<DataFiles>),
}

#[expect(
    improper_ctypes,
    reason = "C++ only passes the Rust types back, by pointer"
)]
unsafe extern "C" {
    fn engine_rocks_new_encrypted_env(
        files: Box<DataFiles>,
        calls: FileCalls,
    ) -> *mut rocksdb_env_t;
    fn engine_rocks_fail(status: *mut Status, failure: Failure, text: *const u8, len: usize);
}

/// Returns an `Env` that opens all files as `files` does.
pub(super) fn new_env(files: DataFiles) -> Env {
    let calls = FileCalls {
        header_bytes: size_of::<Header>(),
        new_header,
        read_header,
        size,
        apply,
        drop_content: drop_box,
        drop_files: drop_box,
    };

    // SAFETY: the file system owns `files` from now on, and passes it only to `calls`.
    let env = unsafe { engine_rocks_new_encrypted_env(Box::new(files), calls) };
    // SAFETY: `env` was allocated as the C API does it, and has no other owner.
    unsafe { Env::from_raw(env) }
}

/// Returns the value of `result`, or else stores its error in `status`.
fn checked<T: Default>(result: io::Result<T>, status: *mut Status) -> T {
    result.unwrap_or_else(|error| {
        let failure = match error.kind() {
            ErrorKind::NotFound => Failure::NotFound,
            ErrorKind::StorageFull => Failure::NoSpace,
            ErrorKind::InvalidData => Failure::Corruption,
            _ => Failure::Io,
        };
        let text = error.to_string();

        // SAFETY: C++ passes each callback a valid status, and copies the text.
        unsafe { engine_rocks_fail(status, failure, text.as_ptr(), text.len()) };
        T::default()
    })
}

/// # Safety
/// `path` must be a C string that is valid for `'a`.
unsafe fn path_of<'a>(path: *const c_char) -> &'a Path {
    // SAFETY: the caller guarantees it.
    let path = unsafe { CStr::from_ptr(path) };

    Path::new(OsStr::from_bytes(path.to_bytes()))
}

/// Fills `header` for a new file. Returns `None` if the file is plain.
extern "C" fn new_header(
    files: &DataFiles,
    header: &mut Header,
    status: *mut Status,
) -> Option<Box<Content>> {
    let new = checked(files.encryptor()?.new_header(), status)?;

    header.copy_from_slice(&new.bytes);
    Some(Box::new(Content::Encrypted(new.keystream)))
}

/// Returns `None` if the file is plain.
unsafe extern "C" fn read_header(
    files: &DataFiles,
    path: *const c_char,
    status: *mut Status,
) -> Option<Box<Content>> {
    // SAFETY: the string is valid during the callback.
    let path = unsafe { path_of(path) };
    let file = checked(files.open(path).map(Some), status)?;

    match file.content() {
        Content::Plain => None,
        content => Some(Box::new(content.clone())),
    }
}

unsafe extern "C" fn size(files: &DataFiles, path: *const c_char, status: *mut Status) -> u64 {
    // SAFETY: the string is valid during the callback.
    let path = unsafe { path_of(path) };

    checked(files.size(path), status)
}

unsafe extern "C" fn apply(
    content: &Content,
    offset: u64,
    data: *mut u8,
    len: usize,
    status: *mut Status,
) {
    // The pointer of an empty read may be null.
    if len == 0 {
        return;
    }

    // SAFETY: RocksDB lends this buffer to the callback, and to nothing else meanwhile.
    let data = unsafe { &mut *ptr::slice_from_raw_parts_mut(data, len) };
    checked(content.apply(offset, data), status);
}

extern "C" fn drop_box<T>(_: Box<T>) {}
