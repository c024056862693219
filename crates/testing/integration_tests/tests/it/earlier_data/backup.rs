//! Restores a backup that an earlier version wrote.

use std::fs;

use test_cluster::TikvServer;

use super::{BACKUP_CHAIN, extract};
use crate::failures::{ctl, text};

#[tokio::test]
async fn encrypted_backup_with_an_increment_restores() {
    let unpacked = extract(BACKUP_CHAIN);
    let dir = unpacked.path().display();
    let server = TikvServer::start().await.unwrap();

    let run = |command: String| {
        let output = ctl(&server.pd_endpoints(), &command);
        assert!(output.status.success(), "{command}: {}", text(&output));
        text(&output)
    };

    // The increment records no digest of its source, and the result must say so.
    let result = run(format!(
        "restore {dir}/full {dir}/increment --key-file {dir}/key"
    ));
    assert!(
        result.contains("lacks ingests and range deletions"),
        "{result}"
    );
    assert!(!result.contains("the checksum matches"), "{result}");

    run(format!("export {dir}/found.jsonl"));
    let read = |name| fs::read_to_string(unpacked.path().join(name)).unwrap();
    assert_eq!(read("found.jsonl"), read("expected.jsonl"));
}
