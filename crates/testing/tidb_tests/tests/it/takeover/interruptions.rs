//! A move that is killed at any step can be repeated or undone, and never leaves two PDs serving.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use serde_json::json;
use test_cluster::{TikvServer, pd_api};
use test_tools::skip::program;

use super::site::{Move, Site};
use crate::blocking::block_on;

/// What the commands print before each step.
const TAKE_OVER_STEPS: [&str; 6] = [
    "fencing TiKV's PD",
    "waiting until the lease",
    "copying its data",
    "recording that the new PD",
    "lifting the fence of the new PD",
    "comparing",
];
const HAND_BACK_STEPS: [&str; 5] = [
    "recording that the cluster returns",
    "fencing the pd-servers",
    "copying their data",
    "lifting the fence of TiKV's PD",
    "comparing",
];

/// Kills the command with SIGKILL as soon as it has announced a step.
fn interrupt(site: &Site, direction: Move, step: &str) {
    let mut command = site.command(direction);
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();

    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let mut printed = Vec::new();
    while !printed
        .last()
        .is_some_and(|line: &String| line.starts_with(step))
    {
        let line = lines
            .next()
            .unwrap_or_else(|| panic!("no {step:?} in {printed:?}"));
        printed.push(line.unwrap());
    }

    child.kill().unwrap();
    child.wait().unwrap();
    assert!(!(site.tikv_pd.serves() && site.own_pd.serves()), "{step}");
}

#[track_caller]
fn assert_fails(mut command: Command, reason: &str) {
    let output = command.output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);

    assert!(
        !output.status.success() && error.contains(reason),
        "{error}"
    );
}

fn recover(site: &Site) -> Command {
    let addresses = site.stores.iter().map(|store| store.status_address());
    let stores = Vec::from_iter(addresses.map(|address| address.to_string())).join(",");

    site.own_pd.ctl(&format!("recover --yes --stores {stores}"))
}

/// Counts in a transactional key. A timestamp that went back would hide the last write.
#[derive(Default)]
struct Counter(u64);

impl Counter {
    #[track_caller]
    fn increment(&mut self, site: &Site, direction: Move) {
        let run = |words: &str| {
            let output = site.destination(direction).ctl(words).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };

        if self.0 > 0 {
            assert_eq!(run("txn get counter").trim(), self.0.to_string());
        }

        self.0 += 1;
        run(&format!("txn put counter {}", self.0));
    }
}

/// Starts a cluster whose timestamps are an hour ahead, so that only the copied window covers them.
fn start() -> Option<(Site, Counter)> {
    let site = Site::start(&program("TIKV_PD_SERVER")?);

    let now = std::time::UNIX_EPOCH.elapsed().unwrap();
    let in_an_hour = (now.as_millis() + 3_600_000) << 18;
    let body = json!({ "tso": in_an_hour.to_string() });
    let reset = pd_api::post(site.tikv_pd.address(), "admin/reset-ts", &body);
    block_on(reset).unwrap();

    let mut counter = Counter::default();
    counter.increment(&site, Move::HandBack);
    Some((site, counter))
}

/// Completes a move, and uses the cluster.
fn arrive(site: &mut Site, counter: &mut Counter, direction: Move) {
    site.complete(direction);
    counter.increment(site, direction);

    if direction == Move::HandBack {
        site.own_pd.restart_empty();
    }
}

#[test]
fn killed_move_can_be_repeated() {
    let Some((mut site, mut counter)) = start() else {
        return;
    };

    let hand_back_steps = HAND_BACK_STEPS.iter().cycle();

    for (take_over_step, hand_back_step) in TAKE_OVER_STEPS.iter().zip(hand_back_steps) {
        interrupt(&site, Move::TakeOver, take_over_step);
        arrive(&mut site, &mut counter, Move::TakeOver);

        interrupt(&site, Move::HandBack, hand_back_step);
        arrive(&mut site, &mut counter, Move::HandBack);
    }
}

#[test]
fn killed_move_can_be_undone() {
    let Some((mut site, mut counter)) = start() else {
        return;
    };

    for step in TAKE_OVER_STEPS {
        interrupt(&site, Move::TakeOver, step);
        arrive(&mut site, &mut counter, Move::HandBack);
    }

    arrive(&mut site, &mut counter, Move::TakeOver);

    // From the fourth step on, the cluster may be back, and needs a takeover with empty servers.
    for step in &HAND_BACK_STEPS[..3] {
        interrupt(&site, Move::HandBack, step);
        arrive(&mut site, &mut counter, Move::TakeOver);
    }
}

#[test]
fn fences_outlast_restarts() {
    let Some((mut site, mut counter)) = start() else {
        return;
    };

    arrive(&mut site, &mut counter, Move::TakeOver);
    site.tikv_pd.restart();

    // The dry run needs etcd's quorum, which comes before an election of PD.
    assert_eq!(site.rehearse(Move::HandBack)["can-move"], true);
    assert!(!site.tikv_pd.serves());
    counter.increment(&site, Move::TakeOver);

    site.complete(Move::HandBack);
    site.own_pd.restart();

    assert!(!site.own_pd.serves());
    counter.increment(&site, Move::HandBack);

    assert_fails(
        site.command(Move::TakeOver),
        "fenced data of an earlier move",
    );
}

#[test]
fn blocked_move_changes_nothing() {
    let Some((mut site, mut counter)) = start() else {
        return;
    };

    let scheduler = json!({ "name": "shuffle-leader-scheduler" });
    let added = pd_api::post(site.tikv_pd.address(), "schedulers", &scheduler);
    block_on(added).unwrap();

    let builder = TikvServer::builder().pd_endpoints(site.tikv_pd.endpoints().join(","));
    site.stores.push(block_on(builder.start()).unwrap());

    let blockers = site.rehearse(Move::TakeOver)["blockers"].to_string();
    let output = site.command(Move::TakeOver).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);

    assert!(!output.status.success());
    for reason in ["no shuffle-leader scheduler", "to its --pd-endpoints"] {
        assert!(blockers.contains(reason), "{blockers}");
        assert!(error.contains(reason), "{error}");
    }

    counter.increment(&site, Move::HandBack);
}

#[test]
fn recover_never_makes_a_second_pd() {
    let Some((mut site, mut counter)) = start() else {
        return;
    };

    let status = site.own_pd.ctl("status").output().unwrap();
    let advice = String::from_utf8_lossy(&status.stdout);
    assert!(advice.contains("to replace TiKV's PD"), "{advice}");

    assert_fails(recover(&site), "has cluster");
    interrupt(&site, Move::TakeOver, "waiting until the lease");
    assert_fails(recover(&site), "has cluster");

    // While TiKV's PD is down, nothing shows that it will return.
    site.tikv_pd.kill();
    let output = recover(&site).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    site.tikv_pd.restart();
    assert_fails(site.command(Move::HandBack), "the PD of --pd serves");
    assert!(!site.tikv_pd.serves());
    counter.increment(&site, Move::TakeOver);
}

#[test]
fn pd_that_has_lost_the_copy_is_not_handed_back() {
    let Some((mut site, mut counter)) = start() else {
        return;
    };

    arrive(&mut site, &mut counter, Move::TakeOver);
    site.own_pd.restart_empty();

    let output = recover(&site).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    assert_fails(site.command(Move::HandBack), "cannot be handed back");
    counter.increment(&site, Move::TakeOver);
}
