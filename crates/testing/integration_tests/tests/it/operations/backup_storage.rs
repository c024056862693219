//! Backups through object stores that fail, on a server in this process.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;
use test_tools::object_server::{ObjectServer, Response};

use super::backup::{cluster, directory, pairs, read, spawn_ctl, write};

/// A file with a secret that the mock accepts as the key of S3 and of Azure.
pub(crate) const SECRET_FILE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/storage-secret");

pub(super) fn s3_url(server: &ObjectServer) -> String {
    let endpoint = server.endpoint();

    format!(
        "s3://bucket/b?endpoint={endpoint}&access-key=user&secret-access-key-file={SECRET_FILE}"
    )
}

#[test]
fn transient_errors_only_delay_a_backup_and_a_restore() {
    let site = cluster(1, "");
    let server = ObjectServer::start();
    let mut failed = BTreeSet::new();
    server.set_fault(move |request| {
        let is_first = failed.insert((request.method.clone(), request.path.clone()));

        is_first.then(|| match request.method.as_str() {
            "PUT" => Response::error(400, "RequestTimeout"),
            "GET" => Response::disconnect(),
            _ => Response::error(503, "SlowDown"),
        })
    });
    let expected = pairs(100, 1);
    write(&site, &expected);

    site.run(&format!("backup {}", s3_url(&server)));
    write(&site, &pairs(100, 2));
    // Without the check by the tool, the stores meet the failed downloads.
    site.run(&format!(
        "restore {} --overwrite --skip-verify",
        s3_url(&server)
    ));

    assert_eq!(read(&site), expected);
}

#[test]
fn failed_checkpoint_and_failed_cleanup_do_not_fail_a_backup() {
    let site = cluster(1, "");
    let server = ObjectServer::start();
    let mut checkpoints = 0;
    server.set_fault(move |request| {
        let is_upload = request.method == "PUT";

        if is_upload && request.path.ends_with("backup.checkpoint") {
            checkpoints += 1;
            (checkpoints > 1).then(|| Response::error(403, "AccessDenied"))
        } else if is_upload && !request.path.ends_with("backup.lock") {
            // The backup lasts until a checkpoint has failed.
            (checkpoints < 2).then(|| Response::error(503, "SlowDown"))
        } else {
            let is_deletion = request.method == "DELETE";
            is_deletion.then(|| Response::error(403, "AccessDenied"))
        }
    });
    write(&site, &pairs(10, 1));

    let output = site.run(&format!("backup {}", s3_url(&server)));

    assert!(output.contains("failed to save the progress"), "{output}");
    assert!(output.contains("its checkpoint stays"), "{output}");
    site.run(&format!("backup verify {}", s3_url(&server)));
}

#[test]
fn damaged_object_is_found_before_the_target_changes() {
    let site = cluster(1, "");
    let server = ObjectServer::start();
    write(&site, &pairs(300, 1));
    site.run(&format!("backup {}", s3_url(&server)));
    let live = pairs(300, 2);
    write(&site, &live);

    let mut objects = server.objects().into_iter();
    let (path, whole) = objects.rfind(|(path, _)| path.ends_with(".sst")).unwrap();
    let mut altered = whole.clone();
    altered[whole.len() / 2] ^= 1;

    for damaged in [&altered[..], &whole[..whole.len() - 1]] {
        server.put(&path, damaged);

        let restore = format!("restore {} --overwrite", s3_url(&server));
        site.fails(&restore, "nothing was changed");
        assert_eq!(read(&site), live);
    }
}

#[test]
fn store_stops_while_it_waits_for_the_storage() {
    let mut site = cluster(1, "");
    let (_dir, dir) = directory();
    let server = ObjectServer::start();
    let is_waiting = Arc::new(AtomicBool::new(false));
    let has_failed = is_waiting.clone();
    server.set_fault(move |request| {
        let is_file = request.path.ends_with(".sst");
        has_failed.fetch_or(is_file, Ordering::Relaxed);

        is_file.then(|| Response::error(503, "SlowDown"))
    });
    write(&site, &pairs(10, 1));
    let _backup = spawn_ctl(&site, &format!("backup {}", s3_url(&server)), &dir);
    site.until("the store waits", || is_waiting.load(Ordering::Relaxed));

    site.machines[0].process().terminate().unwrap();

    let (code, log) = site.exit(0);
    assert_eq!(code, Some(0), "{log}");
    assert!(log.contains("the process is stopping"), "{log}");
}

#[test]
fn backup_passes_through_gcs_and_azure() {
    let site = cluster(1, "");
    let (_dir, dir) = directory();
    let server = ObjectServer::start();
    let endpoint = server.endpoint();

    // With `disable_oauth`, the client needs no private key.
    let key = json!({
        "type": "service_account", "disable_oauth": true,
        "private_key": "", "private_key_id": "", "client_email": "",
    });
    std::fs::write(format!("{dir}/key.json"), key.to_string()).unwrap();
    let urls = [
        format!("gcs://bucket/b?endpoint={endpoint}&credentials-file={dir}/key.json"),
        format!(
            "azure://container/b?endpoint={endpoint}&account-name=a&account-key-file={SECRET_FILE}"
        ),
    ];

    let expected = pairs(100, 1);
    write(&site, &expected);
    for url in urls {
        site.run(&format!("backup {url}"));
        write(&site, &pairs(100, 2));
        site.run(&format!("restore {url} --overwrite"));

        assert_eq!(read(&site), expected);
    }
}
