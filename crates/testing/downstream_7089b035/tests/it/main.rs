//! A transaction on an encrypted node, written for the release `7089b035`.

use std::fs;
use std::path::{Path, PathBuf};

use client::Client;
use futures::executor::block_on;
use server::Node;

const VALUE: &[u8] = b"Zq8-what-a-client-wrote";

fn connect(node: &Node) -> Client {
    block_on(Client::connect(&node.addrs().pd.join(","))).unwrap()
}

fn files_with_value(path: &Path) -> Vec<PathBuf> {
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        return entries
            .flat_map(|entry| files_with_value(&entry.unwrap().path()))
            .collect();
    }

    let bytes = fs::read(path).unwrap();
    let has_value = bytes.windows(VALUE.len()).any(|window| window == VALUE);
    Vec::from_iter(has_value.then(|| path.to_owned()))
}

#[test]
fn own_engines_encrypt_a_commit_and_read_it_after_a_restart() {
    let home = tempfile::tempdir().unwrap();
    let master_key = home.path().join("master.key");
    fs::write(&master_key, "a".repeat(64)).unwrap();
    let config = downstream_7089b035::config(&home.path().join("data"), &master_key);

    let node = downstream_7089b035::start(config.clone()).unwrap();
    let client = connect(&node);
    block_on(client.transact(async |txn| txn.put("key", VALUE).await)).unwrap();
    block_on(client.close());
    block_on(node.shutdown());

    assert_eq!(files_with_value(home.path()), Vec::<PathBuf>::new());

    let node = downstream_7089b035::start(config).unwrap();
    let client = connect(&node);
    assert_eq!(block_on(client.get("key")).unwrap().as_deref(), Some(VALUE));
    block_on(client.close());
    block_on(node.shutdown());
}
