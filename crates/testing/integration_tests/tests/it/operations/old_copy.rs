//! Servers that start from an old copy of their data directory.

use std::fs;

use serde_json::json;
use test_cluster::free_address;

use super::site::{Site, copy_directory};
use super::unapplied_log::{LOGICAL_BITS, TEN_MINUTES_MS, lose_memtables, save_engine};

/// Shortens the wait for the store heartbeats that report quarantined replicas.
fn site(pds: usize) -> Site {
    let mut site = Site::new(pds, 3);
    for machine in &mut site.machines[pds..] {
        machine.config = "raftstore.pd-store-heartbeat-tick-interval = '500ms'".to_owned();
    }
    site
}

pub(super) fn take_copy(site: &Site, number: usize) {
    let dir = &site.machines[number].dir;
    copy_directory(dir, &dir.with_extension("copy"));
}

pub(super) fn restore_copy(site: &mut Site, number: usize) {
    site.wipe(number);
    let dir = &site.machines[number].dir;
    fs::rename(dir.with_extension("copy"), dir).unwrap();
}

fn copy_and_restart(site: &mut Site, number: usize) {
    site.stop(number);
    take_copy(site, number);
    site.restart_serving(number);
    site.until_healthy();
}

/// Commits the value 2 without `lagging`. Then only `lagging` runs, and the copy of `restored`.
fn roll_back_a_write(site: &mut Site, intact: usize, restored: usize, lagging: usize) {
    site.stop(lagging);
    site.write("2");
    site.kill(intact);
    restore_copy(site, restored);
    site.restart(restored);
    site.restart(lagging);
}

#[test]
fn restored_store_does_not_vote_and_gets_new_replicas() {
    let [intact, restored, lagging] = [1, 2, 3];
    let mut site = site(1);
    site.start_separate();
    site.split_raw("k00", "k05");
    site.until_healthy();
    copy_and_restart(&mut site, restored);

    // The copy has a region that is merged away, and lacks one that is split off.
    site.run(&format!(
        "merge-region {} {}",
        site.region_id("k00"),
        site.region_id("k09")
    ));
    site.split_raw("k09", "k07");
    site.until_healthy();

    roll_back_a_write(&mut site, intact, restored, lagging);
    site.until_serving(restored);
    site.until_serving(lagging);
    let (code, output) = site.ctl("--timeout 3s raw get k00");
    assert_eq!(code, 1, "{output}");
    site.until_status("has a corrupt replica");

    site.restart(intact);
    site.until_healthy();
    site.kill(intact);
    site.assert_values("2");
}

/// Commits the value 2 and a change in PD without `lagging`. Then `lagging` and a copy of
/// `restored` that is not detected commit the value 3, and `intact` returns.
fn lose_a_write(site: &mut Site, intact: usize, restored: usize, lagging: usize) {
    copy_and_restart(site, restored);
    site.stop(lagging);
    site.write("2");
    // A follower may store the commit index of a write only with the next one.
    site.write("2");
    for limit in 1..=5 {
        site.api("POST /config", &json!({ "leader-schedule-limit": limit }));
    }
    site.kill(intact);
    site.kill(restored);

    // With the current counter, the copy looks like a snapshot from the server's last seconds.
    let dir = &site.machines[restored].dir;
    let copied_counter = dir.with_extension("copy").join("generation.json");
    fs::copy(dir.join("generation.json"), copied_counter).unwrap();
    restore_copy(site, restored);
    site.restart(restored);
    site.restart(lagging);
    site.assert_values("1");
    site.write("3");

    site.restart(intact);
    site.until_logged(intact, "data loss");
    site.until_status("has committed writes that the leaders");
    site.assert_values("3");
}

#[test]
fn replica_with_writes_that_an_undetected_copy_has_lost_is_kept_and_reported() {
    let [intact, restored, lagging] = [1, 2, 3];
    let mut site = site(1);
    site.start_separate();
    lose_a_write(&mut site, intact, restored, lagging);

    site.kill(lagging);
    site.until("the recovery stops at the kept replica", || {
        let (code, output) = site.ctl("recover --yes");
        assert_eq!(code, 1, "{output}");
        output.contains("--discard-lost-writes")
    });
    site.until_status("has committed writes that the leaders");

    site.run("recover --yes --discard-lost-writes");
    site.assert_values("3");
}

/// The runbook "A region has lost writes".
#[test]
fn lost_writes_can_be_read_from_the_directory_that_was_set_aside() {
    let [intact, restored, lagging] = [0, 1, 2];
    let mut site = site(0);
    site.start_joined(3);
    let other_stores = [restored, lagging].map(|number| site.store_id(number).to_string());
    lose_a_write(&mut site, intact, restored, lagging);

    for number in [intact, restored, lagging] {
        site.kill(number);
    }
    site.restart(intact);
    site.until_logged(intact, "waiting for");

    site.run(&format!(
        "recover --yes --stores {} --failed {}",
        site.machines[intact].status,
        other_stores.join(",")
    ));
    site.assert_values("2");
}

#[test]
fn server_whose_pd_member_has_lost_writes_keeps_them_and_runs() {
    let [intact, restored, lagging] = [0, 1, 2];
    let mut site = site(0);
    site.start_joined(3);
    site.make_pd_leader(intact);
    lose_a_write(&mut site, intact, restored, lagging);

    site.until_logged(intact, "PD lacks changes that this member has committed");
    site.until_status("has committed changes that the PD leader lacks");
    site.until_status("has committed writes that the leaders");

    site.kill(intact);
    site.restart_serving(intact);
    site.until_status("has committed changes that the PD leader lacks");
}

#[test]
fn restored_server_joins_pd_as_a_new_member() {
    let [intact, restored, lagging] = [0, 1, 2];
    let mut site = site(0);
    site.start_joined(3);
    copy_and_restart(&mut site, restored);

    // The PD leader greets all members for each health check, and so learns the new generation.
    site.make_pd_leader(lagging);
    site.until_healthy();

    roll_back_a_write(&mut site, intact, restored, lagging);
    site.until_logged(restored, "continuing without a PD member");

    site.restart(intact);
    site.until_healthy();
    site.kill(intact);
    site.assert_values("2");
}

#[test]
fn cluster_restored_from_copies_of_one_moment_serves() {
    let mut site = site(0);
    site.start_joined(3);
    (0..3).for_each(|number| site.kill(number));
    (0..3).for_each(|number| take_copy(&site, number));
    (0..3).for_each(|number| site.restart(number));
    site.write("2");

    (0..3).for_each(|number| restore_copy(&mut site, number));
    (0..3).for_each(|number| site.restart(number));
    site.until_healthy();
    site.assert_values("1");
    for machine in &site.machines {
        assert!(!machine.log().contains("old copy"), "{}", machine.log());
    }
}

#[test]
fn stores_restored_without_their_pd_serve_after_a_recovery() {
    let mut site = site(1);
    site.start_separate();
    (1..=3).for_each(|number| site.stop(number));
    (1..=3).for_each(|number| save_engine(&site, number));

    // Only the logs of the first two copies have the last write.
    (1..=2).for_each(|number| site.restart(number));
    site.write("2");
    (1..=2).for_each(|number| site.kill(number));
    (1..=2).for_each(|number| lose_memtables(&site, number));
    (1..=3).for_each(|number| take_copy(&site, number));
    (1..=3).for_each(|number| site.restart(number));
    (1..=3).for_each(|number| site.until_serving(number));

    (1..=3).for_each(|number| restore_copy(&mut site, number));
    (1..=3).for_each(|number| site.restart(number));
    (1..=3).for_each(|number| site.until_serving(number));
    site.until_status("corrupt replicas do not vote");

    site.run("recover --yes");
    site.assert_values("2");
    site.until_healthy();
}

/// Returns the timestamp at which PD continues.
pub(super) fn move_tso_ahead(site: &Site, step_ms: u64) -> u64 {
    let ahead = site.timestamp() + (step_ms << LOGICAL_BITS);

    site.api("POST /admin/reset-ts", &json!({ "tso": ahead.to_string() }));
    ahead
}

#[test]
fn restored_pd_repeats_no_id_and_no_timestamp() {
    let pd = 0;
    let mut site = site(1);
    site.start_separate();

    site.stop(pd);
    take_copy(&site, pd);
    site.restart(pd);
    site.until_healthy();

    let ahead = move_tso_ahead(&site, TEN_MINUTES_MS);
    site.run("txn put account 7");

    // No probe has told the stores of these ids.
    site.split_raw("k00", "k03");
    let first_split_id = site.region_id("k00");

    restore_copy(&mut site, pd);
    take_copy(&site, pd);

    // At an address that the stores do not know, PD gets no heartbeat.
    let address = std::mem::replace(&mut site.machines[pd].pd, free_address().to_string());
    site.restart(pd);
    assert!(site.timestamp() > ahead);

    // Without running stores, it has only the heartbeats.
    restore_copy(&mut site, pd);
    site.machines[pd].pd = address;
    let stores = 1..site.machines.len();
    for store in stores.clone() {
        site.machines[store].process().pause().unwrap();
    }

    site.restart(pd);
    site.until_logged(pd, "PD server started");
    for store in stores {
        site.machines[store].process().resume().unwrap();
    }
    site.until("PD has heard from the stores", || {
        site.timestamp() > ahead && site.json("region --raw k00")["id"] == first_split_id
    });
    assert_eq!(site.run("txn get account").trim(), "7");

    site.split_raw("k09", "k07");
    assert!(site.region_id("k05") > first_split_id);
    site.assert_values("1");
}

pub(super) const ONLY_PD: usize = 0;
pub(super) const ONLY_STORE: usize = 1;

pub(super) fn start_pd_and_store() -> Site {
    let mut site = Site::new(1, 1);
    site.start(ONLY_PD, "");

    let flags = format!("--pd-endpoints {}", site.machines[ONLY_PD].pd);
    site.start_serving(ONLY_STORE, &flags);
    site
}

pub(super) fn copy_pd(site: &mut Site) {
    site.stop(ONLY_PD);
    take_copy(site, ONLY_PD);

    site.restart(ONLY_PD);
    site.write("1");
}

/// Returns a timestamp after the commit.
fn commit_and_kill_store(site: &mut Site) -> u64 {
    site.run("txn put account 7");
    let after_commit = site.timestamp();

    site.kill(ONLY_STORE);
    after_commit
}

fn assert_restored_pd_passes(site: &mut Site, timestamp: u64) {
    restore_copy(site, ONLY_PD);
    site.restart(ONLY_PD);
    site.until_logged(ONLY_PD, "PD server started");

    let (code, output) = site.ctl("--timeout 2s timestamp");
    assert_eq!(code, 1, "{output}");

    site.restart(ONLY_STORE);
    assert!(site.timestamp() > timestamp);

    site.until_serving(ONLY_STORE);
    assert_eq!(site.run("txn get account").trim(), "7");
}

#[test]
fn change_of_the_pd_leader_does_not_end_the_wait_for_the_stores() {
    let pds = 0..3;
    let stores = 3..6;
    let mut site = Site::separate(pds.len());
    let before = site.timestamp();

    for number in stores.clone().chain(pds.clone()) {
        site.kill(number);
    }
    for number in pds {
        site.restart(number);
    }

    // The last of these leaders has led before, and has greeted another leader.
    for number in [0, 1, 0] {
        site.until("PD has a leader", || site.ctl("members").0 == 0);
        site.make_pd_leader(number);
    }
    site.until("PD has a leader", || site.ctl("members").0 == 0);

    let (code, output) = site.ctl("--timeout 2s timestamp");
    assert_eq!(code, 1, "{output}");

    for number in stores {
        site.restart(number);
    }
    assert!(site.timestamp() > before);
}

#[test]
fn restored_pd_passes_a_commit_right_after_a_jump_of_the_tso() {
    let mut site = start_pd_and_store();
    copy_pd(&mut site);

    move_tso_ahead(&site, TEN_MINUTES_MS);
    let after_commit = commit_and_kill_store(&mut site);

    assert_restored_pd_passes(&mut site, after_commit);
}

#[test]
fn restored_pd_passes_a_commit_that_is_newer_than_the_saved_floor() {
    /// A store saves its floor only after a minute of gradual progress.
    const UNSAVED_PROGRESS_MS: u64 = 30_000;

    let mut site = start_pd_and_store();
    move_tso_ahead(&site, TEN_MINUTES_MS);

    let floor_path = site.machines[ONLY_STORE].dir.join("cluster.json");
    let saved_floor = fs::read(&floor_path).unwrap();
    copy_pd(&mut site);

    move_tso_ahead(&site, UNSAVED_PROGRESS_MS);
    let after_commit = commit_and_kill_store(&mut site);
    fs::write(floor_path, saved_floor).unwrap();

    assert_restored_pd_passes(&mut site, after_commit);
}
