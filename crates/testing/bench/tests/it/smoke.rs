//! Runs each load against the server until it has completed an operation. Checks that the loads
//! produce results, but not the values.

use std::process::Command;

use bench::{Lab, Progress, Report, Settings, Verdict, run_scenario};
use test_cluster::binaries;

#[test]
fn every_load_produces_a_result() {
    // The lab starts the server of the same build.
    binaries::tikv_server().unwrap();
    let mut lab = Lab::new(Settings::SMOKE, None, Progress::silent()).unwrap();
    let names = [
        "idle-server",
        "batch-kv-get",
        "batch-raw-get",
        "kv-scan",
        "tso",
        "txn",
        "bulk-load",
        "one-phase",
        "pessimistic-lock",
        "log-age",
        "http-api",
        "http-fencing",
        "http-queue",
        "http-expiry",
    ];
    for name in names {
        let lines =
            run_scenario(&mut lab, name).unwrap_or_else(|error| panic!("{name}: {error:#}"));
        assert!(!lines.is_empty());
        for line in lines {
            assert!(line.value.is_some_and(|value| value > 0.0), "{line:?}");
        }
    }
    assert!(lab.runs().iter().all(|run| run.sample.ops > 0));
}

#[test]
fn roles_and_encryption_produce_results() {
    let mut lab = Lab::new(Settings::SMOKE, None, Progress::silent()).unwrap();

    let lines = run_scenario(&mut lab, "security-cost").unwrap();

    assert_eq!(lines.len(), 4);
    for line in lines {
        assert!(line.value.is_some_and(|value| value > 0.0), "{line:?}");
    }
}

/// All deliveries of a smoke run may overtake their acknowledgements, which counts as no delay.
#[test]
fn delay_of_a_watch_is_shorter_from_the_commit_than_from_the_start() {
    let mut lab = Lab::new(Settings::SMOKE, None, Progress::silent()).unwrap();

    let lines = run_scenario(&mut lab, "feed-latency").unwrap();

    let delays = Vec::from_iter(lines.iter().map(|line| line.value.unwrap()));
    let [early, early_from_start, ordered, ordered_from_start] = delays[..] else {
        panic!("{lines:?}");
    };
    assert!(early < early_from_start, "{lines:?}");
    assert!(ordered < ordered_from_start, "{lines:?}");
}

/// The server may use no tick of CPU in a smoke run, and no new page of memory.
#[test]
fn idle_watches_produce_results() {
    let mut lab = Lab::new(Settings::SMOKE, None, Progress::silent()).unwrap();

    let lines = run_scenario(&mut lab, "http-watches").unwrap();

    assert_eq!(lines.len(), 2);
    for line in lines {
        assert!(line.value.is_some_and(f64::is_finite), "{line:?}");
    }
}

/// Our own server stands in for the last release.
#[test]
fn published_load_generator_produces_results() {
    let Some(ycsb) = test_tools::skip::program("GO_YCSB") else {
        return;
    };
    let server = binaries::tikv_server().unwrap();
    let directory = tempfile::tempdir().unwrap();

    let mut bench = Command::new(env!("CARGO_BIN_EXE_bench"));
    bench.args(["--mode", "smoke", "--only", "ycsb", "--out"]);
    bench.arg(directory.path());
    bench.env("TIKV_TEST_BINARIES", server.parent().unwrap());
    bench.env("TIKV_RELEASED_SERVER", &server);
    bench.env("GO_YCSB", ycsb);
    bench.env_remove("REAL_TIKV_SERVER");
    assert!(bench.status().unwrap().success());

    let json = std::fs::read_to_string(directory.path().join("latest.json")).unwrap();
    let report = Report::from_json(&json).unwrap();

    // Seven workloads, two APIs and two numbers of threads, and their mean.
    let values: Vec<f64> = report.lines.iter().filter_map(|line| line.value).collect();
    assert_eq!(values.len(), 7 * 2 * 2 + 1);
    assert!(values.iter().all(|value| *value > 0.0), "{values:?}");
}

/// Memory usage is deterministic, so this test checks the verdicts.
#[test]
fn locks_and_waiters_meet_their_memory_goals() {
    let mut lab = Lab::new(Settings::SMOKE, None, Progress::silent()).unwrap();
    let lines = run_scenario(&mut lab, "lock-memory").unwrap();
    let verdicts: Vec<_> = lines.iter().map(|line| line.verdict()).collect();
    let expected = [Verdict::Met, Verdict::Met, Verdict::Shown];
    assert_eq!(verdicts, expected, "{lines:?}");
}

#[test]
fn missing_baseline_is_not_measured() {
    let directory = tempfile::tempdir().unwrap();

    let mut bench = Command::new(env!("CARGO_BIN_EXE_bench"));
    bench.args(["--mode", "smoke", "--only", "release-failover", "--out"]);
    bench.arg(directory.path());
    bench.env_remove("TIKV_RELEASED_SERVER");
    assert!(bench.status().unwrap().success());

    let json = std::fs::read_to_string(directory.path().join("latest.json")).unwrap();
    let line = &Report::from_json(&json).unwrap().lines[0];
    assert_eq!(line.verdict(), Verdict::NotMeasured);
    assert_eq!(line.remark, "TIKV_RELEASED_SERVER is not set");
}

#[test]
fn unknown_scenario_is_rejected() {
    let mut lab = Lab::new(Settings::SMOKE, None, Progress::silent()).unwrap();

    assert!(run_scenario(&mut lab, "no-such").is_err());
}
