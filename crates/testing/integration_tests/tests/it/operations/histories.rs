//! Only PD or only the stores go back in time. Watches, reads of the past and the log must notice.

use runtime::Clock;
use test_case::test_case;

use super::backup::directory;
use super::old_copy::{ONLY_PD, ONLY_STORE, copy_pd, restore_copy, start_pd_and_store, take_copy};
use super::site::Site;
use super::unapplied_log::LOGICAL_BITS;

const RESET_EXIT_CODE: i32 = 4;

#[track_caller]
fn assert_past_is_gone(site: &Site, ts: u64) {
    site.fails(&format!("txn get c/1 --at {ts}"), "no longer has that past");

    let (code, output) = site.ctl(&format!(
        "watch --prefix c/ --after {ts} --until {}",
        site.timestamp()
    ));
    assert_eq!(code, RESET_EXIT_CODE, "{output}");
}

enum PdLoss {
    CopyBesideTheStore,
    CopyAfterAKillOfTheStore,
    AllData,
}

#[test_case(PdLoss::CopyBesideTheStore; "copy beside the store")]
#[test_case(PdLoss::CopyAfterAKillOfTheStore; "copy after a kill of the store")]
#[test_case(PdLoss::AllData; "all data")]
fn range_deletion_that_pd_forgets_still_ends_the_past(loss: PdLoss) {
    let mut site = start_pd_and_store();
    site.run("txn put c/1 v");
    let before = site.timestamp();

    copy_pd(&mut site);
    assert_eq!(site.run(&format!("txn get c/1 --at {before}")).trim(), "v");
    site.run("unsafe-destroy-range c/ c0 --yes");
    let destroyed_ms = site.timestamp() >> LOGICAL_BITS;

    // All runs from one copy begin at its saved bound, until the clock has passed that.
    site.kill(ONLY_PD);
    site.until("the clock has passed the TSO", || {
        Clock::system().unix_millis() > destroyed_ms + 2
    });

    match loss {
        PdLoss::CopyBesideTheStore => {
            restore_copy(&mut site, ONLY_PD);
            site.restart(ONLY_PD);
        }
        PdLoss::CopyAfterAKillOfTheStore => {
            site.kill(ONLY_STORE);
            restore_copy(&mut site, ONLY_PD);
            site.restart(ONLY_PD);
            site.restart(ONLY_STORE);
        }
        PdLoss::AllData => {
            site.wipe(ONLY_PD);
            site.restart(ONLY_PD);
            site.until_logged(ONLY_PD, "PD server started");
            site.run(&site.recover_from(&[ONLY_STORE]));
        }
    }

    site.write("2");
    assert_past_is_gone(&site, before);
}

#[test]
fn copy_of_the_only_store_begins_a_new_history_in_the_log() {
    let mut site = start_pd_and_store();
    let (_directory, log) = directory();
    site.run("txn put c/1 kept");
    site.run(&format!("log start {log}"));

    site.stop(ONLY_STORE);
    take_copy(&site, ONLY_STORE);
    site.restart_serving(ONLY_STORE);

    site.run("txn put c/1 abandoned");
    let abandoned = site.timestamp();
    let differences_from = |site: &Site, ts| {
        site.run(&format!(
            "undo --prefix c/ --log {log} --to-time {ts} --dry-run"
        ))
    };
    assert!(differences_from(&site, abandoned).contains("change 0"));

    restore_copy(&mut site, ONLY_STORE);
    site.restart_serving(ONLY_STORE);

    assert_past_is_gone(&site, abandoned);
    assert!(differences_from(&site, site.timestamp()).contains("change 0"));
    assert!(differences_from(&site, abandoned).contains("change 1"));
}

#[test]
fn writes_that_a_recovery_has_lost_stay_in_the_log() {
    const SURVIVOR: usize = 2;

    let mut site = Site::new(0, 3);
    let (_directory, log) = directory();
    site.start_joined(3);
    site.run(&format!("log start {log}"));

    site.stop(SURVIVOR);
    site.run("txn put c/1 lost");
    let written = site.timestamp();
    let undo = format!("undo --prefix c/ --log {log} --to-time {written} --yes");
    assert!(site.run(&undo).contains("keep 1"));

    (0..SURVIVOR).for_each(|number| site.kill(number));
    site.restart(SURVIVOR);
    site.until_logged(SURVIVOR, "waiting for other PD members");
    site.run("recover --yes");
    site.until_status("another history");

    let stopped = site.run("log stop");
    let (_, end) = stopped.split_once("it ends at ").expect(&stopped);
    let end: u64 = end.split(' ').next().unwrap().parse().unwrap();
    assert!(end >= written, "{stopped}");

    assert!(site.run(&undo).contains("add 1"));
    assert_eq!(site.run("txn get c/1").trim(), "lost");
}
