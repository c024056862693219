//! Restores the backups and the log backups that earlier versions wrote.

use std::fs;

use tempfile::TempDir;
use test_case::test_case;
use test_cluster::TikvServer;

use super::{BACKUP_FORMAT_1, BACKUP_FORMAT_2, LOG_FORMAT_2, extract, manifest_of};
use crate::change_feed::API_V2;
use crate::failures::ctl_succeeds;

/// An empty server, and the unpacked archive that it restores.
struct Target {
    server: TikvServer,
    unpacked: TempDir,
}

impl Target {
    async fn start(archive: &str, config: &str) -> Target {
        Target {
            server: TikvServer::builder().config(config).start().await.unwrap(),
            unpacked: extract(archive),
        }
    }

    /// Runs `tikv-ctl`, which must succeed. `DIR` stands for the unpacked archive.
    fn run(&self, words: &str) -> String {
        let words = words.replace("DIR", &self.unpacked.path().display().to_string());
        ctl_succeeds(&self.server.pd_endpoints(), &words)
    }

    /// Compares the output of an export command with a file of the archive.
    fn assert_exports(&self, command: &str, expected: &str) {
        self.run(&format!("{command} DIR/found.jsonl --overwrite"));

        let read = |name| fs::read_to_string(self.unpacked.path().join(name)).unwrap();
        assert_eq!(read("found.jsonl"), read(expected), "{expected}");
    }
}

#[tokio::test]
async fn chain_of_format_1_restores() {
    let target = Target::start(BACKUP_FORMAT_1, "").await;

    // The increment records no digest of its source, and the result must say so.
    let result = target.run("restore DIR/full DIR/increment --key-file DIR/key");
    assert!(
        result.contains("lacks ingests and range deletions"),
        "{result}"
    );
    assert!(!result.contains("the checksum matches"), "{result}");

    target.assert_exports("export", "expected.jsonl");
}

#[tokio::test]
async fn chain_of_format_2_restores_both_kinds_of_keys_in_each_keyspace() {
    let target = Target::start(BACKUP_FORMAT_2, API_V2).await;

    let result = target.run("restore DIR/full DIR/increment --key-file DIR/key");
    assert!(result.contains("the checksum matches"), "{result}");

    for keyspace in ["DEFAULT", "shop"] {
        let export = format!("export --keyspace {keyspace}");
        target.assert_exports(&export, &format!("expected/{keyspace}-txn.jsonl"));

        let raw_export = format!("{export} --raw");
        target.assert_exports(&raw_export, &format!("expected/{keyspace}-raw.jsonl"));
    }
}

#[test_case("before"; "before a range deletion and an import")]
#[test_case("after"; "after them")]
#[tokio::test]
async fn log_of_format_2_restores_a_time(moment: &str) {
    let target = Target::start(LOG_FORMAT_2, "").await;
    let manifest = manifest_of(target.unpacked.path());

    let report = target.run("log verify DIR/log --key-file DIR/key");
    assert!(report.contains("equal to the source up to"), "{report}");

    let time = manifest[moment].as_str().unwrap();
    target.run(&format!(
        "restore DIR/log --to-time {time} --key-file DIR/key"
    ));

    target.assert_exports("export", &format!("expected/{moment}.jsonl"));
}
