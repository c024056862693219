//! Compiles the C++ sources against the headers of the RocksDB that `librocksdb-sys` links, and
//! selects the RocksDB library for the profile.

use std::env;
use std::path::{Path, PathBuf};

const SOURCES: [&str; 5] = [
    "src/encrypted/file_system.cc",
    "src/blobs/hooks.cc",
    "src/ingest.cc",
    "src/newer_entries/filter.cc",
    "src/verify/hooks.cc",
];

fn main() {
    for source in SOURCES {
        println!("cargo::rerun-if-changed={source}");
    }

    let sys_crate = env::var_os("DEP_ROCKSDB_CARGO_MANIFEST_DIR");
    let sys_crate = PathBuf::from(sys_crate.expect("librocksdb-sys names its directory"));

    cc::Build::new()
        .cpp(true)
        .std("c++23")
        // RocksDB is always built like this, and its headers must mean the same here.
        .define("NDEBUG", None)
        .flag("-isystem")
        .flag(sys_crate.join("rocksdb/include"))
        .files(SOURCES)
        .compile("rocksdb_hooks");

    println!("cargo::rerun-if-env-changed=TIKV_ROCKSDB_DIR");
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rerun-if-env-changed=ROCKSDB_COMPILE");

    // The user may have told `librocksdb-sys` to link another RocksDB, or to compile its own.
    let compiles_own = env::var("ROCKSDB_COMPILE")
        .is_ok_and(|value| value == "1" || value.eq_ignore_ascii_case("true"));
    if let Some(directory) = env::var_os("TIKV_ROCKSDB_DIR")
        && env::var_os("ROCKSDB_LIB_DIR").as_ref() == Some(&directory)
        && !compiles_own
    {
        link_prebuilt(Path::new(&directory));
    }
}

/// Links a library that `xtask/src/setup/rocksdb.rs` has compiled. A release build never gets the
/// slower one.
fn link_prebuilt(directory: &Path) {
    let candidates: &[&str] = match env::var("PROFILE").as_deref() {
        Ok("debug") => &["rocksdb_debug", "rocksdb_release"],
        _ => &["rocksdb_release"],
    };

    for library in candidates {
        let archive = directory.join(format!("lib{library}.a"));

        if archive.is_file() {
            println!("cargo::rerun-if-changed={}", archive.display());
            println!("cargo::rustc-link-lib=static:-bundle={library}");
            return;
        }
    }

    println!("cargo::error=RocksDB is not compiled for this profile: run `cargo xtask setup`");
}
