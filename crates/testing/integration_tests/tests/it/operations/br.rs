//! Backups that pass between `tikv-ctl` and TiDB's BR, whose path is in the variable `BR`.

use std::path::Path;
use std::process::Command;

use super::backup::{
    V2, assert_fails, cluster, directory, pairs, raw_client, read, read_raw, split, write,
};
use super::site::Site;

/// Runs BR on a cluster, with the storage and the log in `dir`.
fn run_br(program: &Path, site: &Site, dir: &str, words: &str) {
    let mut command = Command::new(program);
    command.args(words.split(' '));
    command.args(["--pd", &site.machines[0].pd]);
    command.args(["--storage", &format!("local://{dir}/backup")]);
    command.args(["--log-file", &format!("{dir}/br.log")]);

    let output = command.output().unwrap();
    assert!(output.status.success(), "br {words}: {output:?}");
}

fn source_with_transactions() -> Site {
    let source = cluster(1, "");

    write(&source, &pairs(600, 1));
    split(&source, "key0300");
    source
}

#[test]
fn br_restores_the_transactional_keys_of_our_backup() {
    let Some(br) = test_tools::skip::program("BR") else {
        return;
    };
    let (_dir, dir) = directory();
    let source = source_with_transactions();
    source.run("raw put raw1 1");
    source.run(&format!("backup {dir}/backup"));

    let target = cluster(1, "");
    run_br(&br, &target, &dir, "restore txn");
    assert_eq!(read(&target), read(&source));
}

#[test]
fn br_restores_our_backup_of_raw_keys() {
    let Some(br) = test_tools::skip::program("BR") else {
        return;
    };
    let (_dir, dir) = directory();
    let expected = pairs(600, 1);

    let source = cluster(1, "");
    let client = raw_client(&source, "");
    source
        .runtime
        .block_on(client.batch_put(expected.clone()))
        .unwrap();
    source.run(&format!("backup {dir}/backup"));

    let target = cluster(1, "");
    run_br(
        &br,
        &target,
        &dir,
        "restore raw --format raw --start a --end r",
    );
    assert_eq!(read_raw(&target, ""), expected);
}

#[test]
fn we_restore_a_transactional_backup_of_br() {
    let Some(br) = test_tools::skip::program("BR") else {
        return;
    };
    let (_dir, dir) = directory();
    let source = source_with_transactions();
    run_br(&br, &source, &dir, "backup txn");

    let target = cluster(1, "");
    let output = target.run(&format!("restore {dir}/backup"));
    assert_eq!(read(&target), read(&source));
    assert!(output.contains("the checksum matches"), "{output}");
}

#[test]
fn we_restore_a_backup_of_br_under_api_v2_only_by_keyspace_ids() {
    let Some(br) = test_tools::skip::program("BR") else {
        return;
    };
    let (_dir, dir) = directory();
    let export = |site: &Site| site.run("--keyspace DEFAULT export - --format csv");

    let source = cluster(1, V2);
    source.run(&format!(
        "--keyspace DEFAULT txn put long {}",
        "v".repeat(400)
    ));
    source.run("--keyspace DEFAULT txn put short v");
    run_br(&br, &source, &dir, "backup txn");

    let target = cluster(1, V2);
    let restore = format!("restore {dir}/backup");
    assert_fails(&target, &restore, "--keep-keyspace-ids");

    target.run(&format!("{restore} --keep-keyspace-ids"));
    assert_eq!(export(&target), export(&source));
}
