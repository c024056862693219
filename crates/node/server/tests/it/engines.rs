//! How a node opens RocksDB.

use std::fs;

use client::Client;
use futures::executor::block_on;

use crate::fixture::{start, stop};

/// Above the default of `rocksdb.min-blob-size`.
const LARGE_VALUE_BYTES: usize = 64 << 10;

#[test]
fn large_values_are_kept_in_blob_files() {
    let data_dir = tempfile::tempdir().unwrap();

    let node = start(data_dir.path());
    let client = block_on(Client::connect(&node.addrs().pd.join(","))).unwrap();
    block_on(client.raw().put("key", vec![7; LARGE_VALUE_BYTES])).unwrap();
    block_on(client.close());
    stop(node);

    // RocksDB flushes what it recovers from its WAL.
    stop(start(data_dir.path()));

    let mut files = fs::read_dir(data_dir.path().join("db")).unwrap();
    assert!(files.any(|file| {
        file.unwrap()
            .file_name()
            .to_string_lossy()
            .ends_with(".blob")
    }));
}
