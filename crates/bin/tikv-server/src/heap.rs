//! Heap profiling with jemalloc. jemalloc is built with profiling and started with
//! `prof:true,prof_active:false`: until sampling is activated it only counts down to samples that
//! it then skips.

#![allow(
    unsafe_code,
    reason = "the safe interface of jemalloc's binding has no names for these options"
)]

use std::ffi::{CString, c_char};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use server::HeapProfiler;
use tikv_jemalloc_ctl::{profiling, raw};

/// The control for a C `bool`, which is always 0 or 1. The binding checks that a name is
/// NUL-terminated, and jemalloc checks that the size of the argument matches the control.
const ACTIVE: &[u8] = b"prof.active\0";
/// The control that takes a pointer to a C string: the path of the dump file.
const DUMP: &[u8] = b"prof.dump\0";

/// The [`HeapProfiler`] backed by this process's jemalloc.
pub(crate) struct Heap;

/// Fails if jemalloc was started with profiling disabled.
fn check() -> Result<(), String> {
    match profiling::prof::read() {
        Ok(true) => Ok(()),
        Ok(false) => Err("the allocator was started without prof:true".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

impl HeapProfiler for Heap {
    fn is_active(&self) -> Result<bool, String> {
        check()?;
        // SAFETY: the control's type is `bool`, see `ACTIVE`.
        unsafe { raw::read::<bool>(ACTIVE) }.map_err(|error| error.to_string())
    }

    fn set_active(&self, active: bool) -> Result<(), String> {
        check()?;
        // SAFETY: the control's type is `bool`, see `ACTIVE`.
        unsafe { raw::write::<bool>(ACTIVE, active) }.map_err(|error| error.to_string())
    }

    fn dump(&self, path: &Path) -> Result<(), String> {
        check()?;
        let path = CString::new(path.as_os_str().as_bytes()).map_err(|error| error.to_string())?;
        // SAFETY: the type matches `DUMP`. `path` owns the NUL-terminated string until the end of
        // this function; jemalloc reads it during the call and copies what it keeps.
        unsafe { raw::write::<*const c_char>(DUMP, path.as_ptr()) }
            .map_err(|error| error.to_string())
    }
}
