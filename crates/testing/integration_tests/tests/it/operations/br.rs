//! Backups that pass between `tikv-ctl` and TiDB's BR, whose path is in the variable `BR`.

use std::path::Path;
use std::process::Command;

use super::backup::{cluster, directory, pairs, read, read_raw, split, write, write_raw};
use super::site::{Site, output_of};
use crate::change_feed::API_V2;

/// Runs BR on a cluster, with the storage and the log in `dir`.
fn run_br(program: &Path, site: &Site, dir: &str, words: &str) {
    let mut command = Command::new(program);
    command.args(words.split(' '));
    command.args(["--pd", &site.machines[0].pd]);
    command.args(["--storage", &format!("local://{dir}/backup")]);
    command.args(["--log-file", &format!("{dir}/br.log")]);

    output_of(&mut command);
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
    write_raw(&source, "", &expected);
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
    target.restore(&format!("{dir}/backup"));
    assert_eq!(read(&target), read(&source));
}

#[test]
fn we_restore_a_backup_of_br_under_api_v2_only_by_keyspace_ids() {
    let Some(br) = test_tools::skip::program("BR") else {
        return;
    };
    let (_dir, dir) = directory();
    let export = |site: &Site| site.run("--keyspace DEFAULT export - --format csv");

    let source = cluster(1, API_V2);
    source.run(&format!(
        "--keyspace DEFAULT txn put long {}",
        "v".repeat(400)
    ));
    source.run("--keyspace DEFAULT txn put short v");
    run_br(&br, &source, &dir, "backup txn");

    let target = cluster(1, API_V2);
    let restore = format!("restore {dir}/backup");
    target.fails(&restore, "--keep-keyspace-ids");

    target.run(&format!("{restore} --keep-keyspace-ids"));
    assert_eq!(export(&target), export(&source));
}
