//! Makes the positioned reads of one byte of a file fail with `EIO`.
//!
//! RocksDB and the standard library are linked statically, so they call the `pread` of this file
//! instead of the C library's.

#![allow(unsafe_code, reason = "replaces a function of the C library")]

use std::ffi::{c_int, c_void};
use std::os::fd::BorrowedFd;
use std::path::Path;

use parking_lot::Mutex;
use rustix::io::Errno;

#[repr(C)]
struct IoVec {
    buffer: *mut c_void,
    len: usize,
}

unsafe extern "C" {
    safe fn __errno_location() -> *mut c_int;
    fn preadv(fd: c_int, vectors: *const IoVec, count: c_int, offset: i64) -> isize;
}

static FAULTS: Mutex<Vec<Fault>> = Mutex::new(Vec::new());

#[derive(Clone, Copy, PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

impl From<rustix::fs::Stat> for FileId {
    fn from(stat: rustix::fs::Stat) -> FileId {
        FileId {
            device: stat.st_dev,
            inode: stat.st_ino,
        }
    }
}

struct Fault {
    file: FileId,
    offset: u64,
    failures_left: u64,
}

/// Fails reads until it is dropped.
pub(crate) struct BadSector {
    file: FileId,
    /// Keeps another file from getting the inode.
    _open: std::fs::File,
}

impl BadSector {
    pub(crate) fn lasting(path: &Path, offset: u64) -> BadSector {
        BadSector::failing(path, offset, u64::MAX)
    }

    pub(crate) fn failing(path: &Path, offset: u64, failures: u64) -> BadSector {
        let open = std::fs::File::open(path).unwrap();
        let file = rustix::fs::fstat(&open).unwrap().into();

        FAULTS.lock().push(Fault {
            file,
            offset,
            failures_left: failures,
        });
        BadSector { file, _open: open }
    }
}

impl Drop for BadSector {
    fn drop(&mut self) {
        FAULTS.lock().retain(|fault| fault.file != self.file);
    }
}

fn should_fail(descriptor: BorrowedFd<'_>, start: u64, len: u64) -> bool {
    let is_open_file = |file| rustix::fs::fstat(descriptor).map(FileId::from) == Ok(file);

    for fault in FAULTS.lock().iter_mut() {
        let is_read = (start..start + len).contains(&fault.offset);

        if is_read && fault.failures_left > 0 && is_open_file(fault.file) {
            fault.failures_left -= 1;
            return true;
        }
    }
    false
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pread64(fd: c_int, buffer: *mut c_void, len: usize, offset: i64) -> isize {
    // SAFETY: the caller keeps the file open during the call.
    let descriptor = unsafe { BorrowedFd::borrow_raw(fd) };

    if should_fail(descriptor, offset as u64, len as u64) {
        // SAFETY: the location belongs to this thread.
        unsafe { *__errno_location() = Errno::IO.raw_os_error() };
        return -1;
    }

    // SAFETY: with one vector, this call has the caller's preconditions.
    unsafe { preadv(fd, &IoVec { buffer, len }, 1, offset) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pread(fd: c_int, buffer: *mut c_void, len: usize, offset: i64) -> isize {
    // SAFETY: both functions have the same preconditions.
    unsafe { pread64(fd, buffer, len, offset) }
}
