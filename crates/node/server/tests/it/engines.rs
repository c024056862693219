//! A node on the engines that a program has named.

use std::fs;

use client::Client;
use futures::executor::block_on;
use server::{NodeBuilder, RocksEngines, replicated};

use crate::fixture::{config, stop};

/// Above the default of `rocksdb.min-blob-size`.
const LARGE_VALUE_BYTES: usize = 64 << 10;

#[test]
fn rocks_engines_keep_the_large_values_of_replicated_regions_in_blob_files() {
    let data_dir = tempfile::tempdir().unwrap();
    let start = || {
        let builder = NodeBuilder::new(config(data_dir.path()));
        builder.start_with(RocksEngines, replicated).unwrap()
    };

    let node = start();
    let client = block_on(Client::connect(&node.addrs().pd.join(","))).unwrap();
    block_on(client.raw().put("key", vec![7; LARGE_VALUE_BYTES])).unwrap();
    block_on(client.close());
    stop(node);

    // RocksDB flushes what it recovers from its WAL.
    stop(start());

    let mut files = fs::read_dir(data_dir.path().join("db")).unwrap();
    assert!(files.any(|file| {
        file.unwrap()
            .file_name()
            .to_string_lossy()
            .ends_with(".blob")
    }));
}
