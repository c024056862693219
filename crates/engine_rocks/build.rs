//! Compiles `src/blobs/hooks.cc` against the headers of the RocksDB that `librocksdb-sys` links.

use std::path::PathBuf;

const SOURCE: &str = "src/blobs/hooks.cc";

fn main() {
    println!("cargo::rerun-if-changed={SOURCE}");

    let sys_crate = std::env::var_os("DEP_ROCKSDB_CARGO_MANIFEST_DIR");
    let sys_crate = PathBuf::from(sys_crate.expect("librocksdb-sys names its directory"));

    cc::Build::new()
        .cpp(true)
        .std("c++20")
        // RocksDB is always built like this, and its headers must mean the same here.
        .define("NDEBUG", None)
        .flag("-isystem")
        .flag(sys_crate.join("rocksdb/include"))
        .file(SOURCE)
        .compile("blob_hooks");
}
