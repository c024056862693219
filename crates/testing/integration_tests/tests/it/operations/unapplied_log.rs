//! Guards and recoveries after a crash that has left the last writes only in the Raft log.

use std::fs;

use test_case::test_case;

use super::old_copy::{ONLY_PD, ONLY_STORE, move_tso_ahead, start_pd_and_store};
use super::site::{Site, copy_directory};

/// The bits of a timestamp below its physical part.
pub(super) const LOGICAL_BITS: u32 = 18;
pub(super) const TEN_MINUTES_MS: u64 = 600_000;

/// Where a store has a write after its crash.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    Engine,
    OnlyLog,
}

/// Keeps a copy of the database of a stopped server.
pub(super) fn save_engine(site: &Site, number: usize) {
    let dir = &site.machines[number].dir;

    copy_directory(&dir.join("db"), &dir.with_extension("db"));
}

/// Takes the writes since [`save_engine`] from the database, as a crash does with the memtables of
/// a server that bypasses its WAL.
pub(super) fn lose_memtables(site: &Site, number: usize) {
    let dir = &site.machines[number].dir;

    fs::remove_dir_all(dir.join("db")).unwrap();
    fs::rename(dir.with_extension("db"), dir.join("db")).unwrap();
}

fn restart_with_saved_engine(site: &mut Site, number: usize) {
    site.stop(number);
    save_engine(site, number);

    site.restart_serving(number);
}

#[test_case("storage.enable-ttl = true"; "to TTL")]
#[test_case("storage = { api-version = 2, enable-ttl = true }"; "to V2")]
fn api_version_does_not_change_under_writes_in_the_log(config: &str) {
    let mut site = Site::with_first_of(1);
    restart_with_saved_engine(&mut site, 0);

    site.write("1");
    site.kill(0);
    lose_memtables(&site, 0);

    site.machines[0].config = config.to_owned();
    site.assert_rejected(0, "", "the format cannot be changed");

    site.machines[0].config.clear();
    site.restart(0);
    site.assert_values("1");
}

#[test_case(Place::Engine)]
#[test_case(Place::OnlyLog)]
fn recovered_pd_starts_above_commits_that_are_ahead_of_the_clock(place: Place) {
    let [pd, store] = [ONLY_PD, ONLY_STORE];
    let mut site = start_pd_and_store();
    site.until_first_split();

    move_tso_ahead(&site, TEN_MINUTES_MS);
    restart_with_saved_engine(&mut site, store);

    site.run("txn put account 7");
    site.kill(store);
    site.wipe(pd);
    if place == Place::OnlyLog {
        lose_memtables(&site, store);
    }

    // Under TiKV's PD, or just after a jump, the file knows nothing of these timestamps.
    fs::remove_file(site.machines[store].dir.join("cluster.json")).unwrap();
    site.start(store, "");
    site.until_logged(store, "tikv-ctl recover");

    let output = site.run(&site.recover_from(&[store]));

    assert_eq!(site.run("txn get account").trim(), "7");
    site.run("txn put account 8");
    assert!(output.contains("ahead of this machine's clock"), "{output}");
}
