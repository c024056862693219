//! Starts on a data directory with a missing or foreign part, or with another one's configuration.

use std::fs;
use std::path::Path;

use test_case::test_case;

use super::site::Site;
use crate::encryption;

/// Returns stopped servers that are each a cluster with the test's keys.
fn single_servers(count: usize) -> Site {
    let mut site = Site::new(0, count);

    for number in 0..count {
        site.start_serving(number, "");
        site.write(&number.to_string());
        site.kill(number);
    }
    site
}

/// Returns two stopped `pd-server`s of one group.
fn pd_members() -> Site {
    let mut site = Site::new(2, 0);
    site.start(0, "");
    site.start(1, &format!("--join http://{}", site.machines[0].pd));
    site.until_logged(1, "PD server started");

    site.kill(0);
    site.kill(1);
    site
}

fn exchange(one: &Path, other: &Path) {
    let aside = one.with_extension("aside");

    fs::rename(one, &aside).unwrap();
    fs::rename(other, one).unwrap();
    fs::rename(aside, other).unwrap();
}

/// Starts machine 0 without a subdirectory and with an empty volume there, and then puts it back.
fn assert_rejected_without(site: &mut Site, subdirectory: &str, cause: &str) {
    let dir = site.machines[0].dir.clone();
    let aside = dir.with_extension("aside");
    fs::rename(dir.join(subdirectory), &aside).unwrap();

    let before = encryption::image(&dir);
    site.assert_rejected(0, "", cause);

    fs::create_dir_all(dir.join(subdirectory).join("lost+found")).unwrap();
    site.assert_rejected(0, "", cause);
    assert!(encryption::image(&dir) == before, "a file has changed");

    fs::remove_dir_all(dir.join(subdirectory)).unwrap();
    fs::rename(aside, dir.join(subdirectory)).unwrap();
}

#[test_case("db")]
#[test_case("raft")]
fn store_without_a_subdirectory_changes_nothing(name: &str) {
    let mut site = single_servers(1);

    assert_rejected_without(&mut site, name, &format!("subdirectory {name}, is missing"));

    site.restart(0);
    site.assert_values("0");
}

#[test]
fn pd_member_without_its_metadata_keeps_its_log() {
    assert_rejected_without(&mut pd_members(), "meta", "but its Raft log is there");
}

#[test]
fn pd_member_without_its_log_creates_no_other() {
    let mut site = pd_members();
    let member_dir = site.machines[0].dir.join("member");

    // After a clean stop, the metadata shows that it has come from a log.
    site.restart(0);
    site.timestamp();
    site.stop(0);

    fs::remove_dir_all(&member_dir).unwrap();
    site.assert_rejected(0, "", "member/log is missing");
    assert!(!member_dir.exists());
}

#[test]
fn store_rejects_the_log_of_another_cluster() {
    let mut site = single_servers(2);
    let [own, foreign] = [0, 1].map(|number| site.machines[number].dir.join("raft"));

    exchange(&own, &foreign);
    site.assert_rejected(0, "", "but the database beside it belongs to");

    exchange(&own, &foreign);
    site.restart(0);
    site.assert_values("0");
}

#[test]
fn pd_member_rejects_the_log_of_another_member() {
    let mut site = pd_members();
    let [own, foreign] = [0, 1].map(|number| site.machines[number].dir.join("member"));

    exchange(&own, &foreign);
    site.assert_rejected(0, "", "but the database beside it belongs to");
}

#[test]
fn no_cluster_is_founded_inside_the_directory_of_a_server() {
    let mut site = single_servers(1);
    let dir = site.machines[0].dir.clone();

    site.machines[0].is_pd = true;
    site.assert_rejected(0, "", "it belongs to a tikv-server");

    site.machines[0].is_pd = false;
    site.machines[0].dir = dir.join("db");
    site.assert_rejected(0, "", "it holds a RocksDB database");

    site.machines[0].is_pd = true;
    site.assert_rejected(0, "", "it belongs to a tikv-server");
}

#[test]
fn store_with_only_corrupt_replicas_is_not_ready() {
    let mut site = single_servers(1);

    // The engine is then ahead of an empty log.
    site.restart(0);
    site.assert_values("0");
    site.stop(0);

    restart_with_empty_log(&mut site, 0);
    assert_not_caught_up(&site, 0);
}

#[test]
fn intact_store_is_not_ready_while_no_region_has_had_a_leader() {
    let stores = [1, 2, 3];
    let [intact, damaged @ ..] = stores;

    let mut site = Site::separate(1);
    site.until_healthy();
    for number in stores {
        site.stop(number);
    }

    for number in damaged {
        restart_with_empty_log(&mut site, number);
    }
    site.restart_serving(intact);

    assert_not_caught_up(&site, intact);
}

fn restart_with_empty_log(site: &mut Site, number: usize) {
    let log = site.machines[number].dir.join("raft");
    fs::remove_dir_all(&log).unwrap();
    fs::create_dir(&log).unwrap();
    fs::write(log.join("OWNER"), "").unwrap();

    site.restart_serving(number);
}

pub(super) fn assert_not_caught_up(site: &Site, number: usize) {
    let (code, conditions) = site.http(&site.machines[number].status, "GET /ready?verbose", "");

    assert_eq!(code, 500, "{conditions}");
    assert!(conditions.contains(r#""caught_up":false"#), "{conditions}");
}

#[test]
fn rejected_configuration_encrypts_nothing() {
    let mut site = single_servers(1);
    let keys = encryption::Site::with_master_key();

    site.machines[0].config = format!("storage.enable-ttl = true\n{}", keys.config("master.key"));
    site.assert_rejected(0, "", "the format cannot be changed");

    site.machines[0].config.clear();
    site.restart(0);
    site.assert_values("0");
}

#[test]
fn start_with_the_pd_of_another_cluster_encrypts_nothing() {
    let mut site = single_servers(2);
    site.restart_serving(1);

    let keys = encryption::Site::with_master_key();
    let foreign_pd = format!("--pd-endpoints {}", site.machines[1].pd);
    site.machines[0].config = keys.config("master.key");
    site.assert_rejected(0, &foreign_pd, "but PD belongs to cluster");
    site.kill(1);

    site.machines[0].config.clear();
    site.start_serving(0, "");
    site.assert_values("0");
}
