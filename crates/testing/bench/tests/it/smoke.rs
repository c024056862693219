//! Runs each load against the server until it has completed an operation. Checks that the loads
//! produce results, but not the values.

use bench::{Lab, Programs, Progress, Settings, Verdict, run_scenario};
use integration_tests::binaries;

#[test]
fn every_load_produces_a_result() {
    // The lab starts the server of the same build.
    binaries::tikv_server().unwrap();
    let programs = Programs::default();
    let mut lab = Lab::new(Settings::SMOKE, programs, Progress::silent()).unwrap();
    let names = [
        "idle-server",
        "idle-connections",
        "kv-get",
        "batch-raw-get",
        "kv-scan",
        "tso",
        "raw-put-group",
        "raw-put-single",
        "txn",
        "rust-client",
        "bulk-load",
        "one-phase",
        "pessimistic-lock",
        "rolled-back",
        "floors",
        "idle-member",
        "playground",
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

/// A smoke run is too short for a write stall, so the values may be zero.
#[test]
fn flood_produces_results() {
    let mut lab = Lab::new(Settings::SMOKE, Programs::default(), Progress::silent()).unwrap();

    let lines = run_scenario(&mut lab, "flow-control").unwrap();

    assert_eq!(lines.len(), 4);
    for line in lines {
        assert!(line.value.is_some_and(f64::is_finite), "{line:?}");
    }
}

/// Memory usage is deterministic, so this test checks the verdicts.
#[test]
fn locks_and_waiters_meet_their_memory_goals() {
    let mut lab = Lab::new(Settings::SMOKE, Programs::default(), Progress::silent()).unwrap();
    let lines = run_scenario(&mut lab, "lock-memory").unwrap();
    let verdicts: Vec<_> = lines.iter().map(|line| line.verdict()).collect();
    let expected = [Verdict::Met, Verdict::Met, Verdict::Shown];
    assert_eq!(verdicts, expected, "{lines:?}");
}

#[test]
fn missing_baseline_is_not_measured() {
    let mut lab = Lab::new(Settings::SMOKE, Programs::default(), Progress::silent()).unwrap();
    for name in ["raw-put-etcd", "batch-redis"] {
        let lines = run_scenario(&mut lab, name).unwrap();
        assert_eq!(lines[0].verdict(), Verdict::NotMeasured);
        assert!(lines[0].remark.contains("not installed"));
    }
    let [faster, fair] = &run_scenario(&mut lab, "one-hot-key").unwrap()[..] else {
        panic!("two lines were expected");
    };
    assert_eq!(faster.verdict(), Verdict::NotMeasured);
    assert!(fair.value.is_some_and(|value| value > 0.0));
    assert!(run_scenario(&mut lab, "no-such").is_err());
}
