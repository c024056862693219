//! Restores that are interrupted, or that miss a store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use test_tools::object_server::{ObjectServer, Response};

use super::backup::{
    V1_TTL, cluster, directory, make_leader, pairs, read, read_raw, ssts, write, write_raw,
};
use super::backup_storage::s3_url;
use super::site::Site;

/// Denies the download of the file with the last keys, until the returned flag is cleared.
fn deny_last_file(server: &ObjectServer, last_key: &'static str) -> Arc<AtomicBool> {
    // An SST has its largest key in its index, and LZ4 leaves a short key as it is.
    let has_last_key = |bytes: &[u8]| {
        bytes
            .windows(last_key.len())
            .any(|window| window == last_key.as_bytes())
    };
    let mut files = server
        .objects()
        .into_iter()
        .filter(|(path, _)| path.ends_with(".sst"));
    let (denied, _) = files.find(|(_, bytes)| has_last_key(bytes)).unwrap();

    let is_denied = Arc::new(AtomicBool::new(true));
    let flag = is_denied.clone();
    let mut downloads = 0;
    server.set_fault(move |request| {
        // The first request is the check that the file exists.
        downloads += usize::from(request.path == denied);
        let is_download = request.path == denied && downloads > 1;

        (is_download && flag.load(Ordering::Relaxed)).then(|| Response::error(403, "AccessDenied"))
    });
    is_denied
}

/// Runs a restore that loads most parts and then fails. Returns the command, which will succeed.
fn interrupt_restore(target: &Site, server: &ObjectServer) -> String {
    let restore = format!("restore {} --skip-verify", s3_url(server));

    let is_denied = deny_last_file(server, LAST_KEY);
    target.fails(&restore, "to resume");
    is_denied.store(false, Ordering::Relaxed);
    restore
}

/// It sorts behind the keys of `pairs`, and shares no bytes with them.
const LAST_KEY: &str = "q-LAST-Q";

#[test]
fn resumed_restore_loads_what_was_deleted_meanwhile() {
    let source = cluster(1, "");
    let server = ObjectServer::start();

    // Many more parts than the workers load at once, so that most are complete at the failure.
    write(&source, &pairs(3000, 1));
    source.run(&format!("txn put {LAST_KEY} 1"));
    source.run(&format!("backup {} --compression lz4", s3_url(&server)));

    let target = cluster(1, "");
    let restore = interrupt_restore(&target, &server);
    assert!(read(&target).contains_key("key0300"));
    target.run("unsafe-destroy-range key0200 key0300 --yes");

    drop(server.take_requests());
    let output = target.run(&restore);
    assert_eq!(read(&target), read(&source));
    assert!(
        output.contains("resuming") && output.contains("the checksum matches"),
        "{output}"
    );

    // Each file is requested once for the check, and again if it is loaded.
    let is_file = |path: &str| path.ends_with(".sst");
    let files = server.objects().keys().filter(|path| is_file(path)).count();
    let requests = server
        .take_requests()
        .into_iter()
        .filter(|request| is_file(&request.path));
    assert!(requests.count() < 2 * files, "every file was loaded again");
}

#[test]
fn missing_raw_keys_are_not_taken_for_expired_and_a_restore_can_be_abandoned() {
    let source = cluster(1, V1_TTL);
    let server = ObjectServer::start();
    write_raw(&source, V1_TTL, &pairs(1000, 1));
    source.run(&format!("raw put {LAST_KEY} 1"));
    source.run(&format!(
        "backup {} --raw --compression lz4",
        s3_url(&server)
    ));

    let target = cluster(1, V1_TTL);
    let restore = interrupt_restore(&target, &server);

    target.run("raw put key0001 mine");
    target.fails(&restore, "a client may have written");
    assert_eq!(read_raw(&target, V1_TTL)["key0001"], "mine");

    target.run("raw delete-range key kez");
    target.run(&restore);
    assert_eq!(read_raw(&target, V1_TTL), read_raw(&source, V1_TTL));

    target.run("raw delete-range a r");
    interrupt_restore(&target, &server);
    target.until_status("a restore is unfinished");
    target.run("restore --abandon");
    assert!(!target.ctl("status").1.contains("restore"));
    target.fails(&restore, "is not empty");
    target.fails("restore --abandon", "no unfinished restore");
}

#[test]
fn restore_goes_on_with_a_quorum_and_leaves_no_staged_files() {
    let source = cluster(1, "");
    let (_dir, dir) = directory();
    let expected = pairs(300, 1);
    write(&source, &expected);
    source.run(&format!("backup {dir}/b"));

    let mut target = cluster(3, "");
    let staged_files = |target: &Site| {
        let directories = target
            .machines
            .iter()
            .map(|machine| machine.dir.join("import"));
        directories
            .map(|directory| ssts(directory).len())
            .sum::<usize>()
    };
    target.kill(2);
    target.until("the others serve", || {
        target.ctl("--timeout 500ms txn get a").0 == 0
    });

    // This restore gives up before it would leave the store out.
    target.fails(&format!("--timeout 500ms restore {dir}/b"), "no progress");
    assert_eq!(staged_files(&target), 0);

    target.prints(&format!("restore {dir}/b"), "is unreachable");
    target.until("the staged files are deleted", || {
        staged_files(&target) == 0
    });

    // The replica that was left out gets the data, and serves it as the leader.
    target.restart(2);
    target.until_healthy();
    make_leader(&target, 2);
    assert_eq!(read(&target), expected);
}
