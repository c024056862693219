//! Restores a backup that an earlier version wrote.

use std::fs;

use integration_tests::TikvServer;

use super::{BACKUP_CHAIN, extract};
use crate::failures::{ctl, text};

#[tokio::test]
async fn encrypted_backup_with_an_increment_restores() {
    let unpacked = extract(BACKUP_CHAIN);
    let dir = unpacked.path().display();
    let server = TikvServer::start().await.unwrap();

    for command in [
        format!("restore {dir}/full {dir}/increment --key-file {dir}/key"),
        format!("export {dir}/found.jsonl"),
    ] {
        let output = ctl(&server.pd_endpoints(), &command);
        assert!(output.status.success(), "{command}: {}", text(&output));
    }

    let read = |name| fs::read_to_string(unpacked.path().join(name)).unwrap();
    assert_eq!(read("found.jsonl"), read("expected.jsonl"));
}
