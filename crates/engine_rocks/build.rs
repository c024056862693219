//! Compiles the C++ sources against the headers of the RocksDB that `librocksdb-sys` links.

use std::path::PathBuf;

const SOURCES: [&str; 3] = [
    "src/encrypted/file_system.cc",
    "src/blobs/hooks.cc",
    "src/newer_entries/filter.cc",
];

fn main() {
    for source in SOURCES {
        println!("cargo::rerun-if-changed={source}");
    }

    let sys_crate = std::env::var_os("DEP_ROCKSDB_CARGO_MANIFEST_DIR");
    let sys_crate = PathBuf::from(sys_crate.expect("librocksdb-sys names its directory"));

    cc::Build::new()
        .cpp(true)
        .std("c++20")
        // RocksDB is always built like this, and its headers must mean the same here.
        .define("NDEBUG", None)
        .flag("-isystem")
        .flag(sys_crate.join("rocksdb/include"))
        .files(SOURCES)
        .compile("rocksdb_hooks");
}
