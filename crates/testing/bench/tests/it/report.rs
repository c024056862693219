//! A report with one line of each kind, rendered.

use std::fs;
use std::path::Path;

use bench::{Line, Machine, Percentiles, Report, Run, Sample, Target, table};

fn line(scenario: &str, what: &str, value: Option<f64>, target: Option<Target>) -> Line {
    Line {
        scenario: scenario.to_owned(),
        what: what.to_owned(),
        value,
        unit: String::new(),
        target,
        noise: Some(0.021),
        remark: String::new(),
    }
}

fn run(load: &str, place: &str, ops: u64) -> Run {
    Run {
        scenario: "kv-get".to_owned(),
        load: load.to_owned(),
        place: place.to_owned(),
        sample: Sample {
            seconds: 2.0,
            ops,
            items: ops,
            errors: 0,
            first_error: None,
            server_cpu_us: (load != "fdatasync").then_some(1_500_000.0),
            client_cpu_us: 900_000.0,
            latency_us: Percentiles {
                p50: 1234.5,
                p90: 2000.0,
                p99: 4000.0,
                p999: 8000.25,
                max: 12_000.0,
            },
        },
    }
}

fn report() -> Report {
    let scan = Line {
        remark: "8 rounds".to_owned(),
        ..line(
            "kv-scan",
            "rows ÷ an iterator",
            Some(0.31),
            Some(Target::AtLeast(0.5)),
        )
    };
    let idle = Line {
        unit: "MiB".to_owned(),
        noise: None,
        remark: "median of 5 starts".to_owned(),
        ..line(
            "idle-server",
            "memory",
            Some(92.4),
            Some(Target::AtMost(80.0)),
        )
    };
    let etcd = Line {
        noise: None,
        remark: "etcd is not installed".to_owned(),
        ..line(
            "raw-put-etcd",
            "RawPut ÷ etcd",
            None,
            Some(Target::AtLeast(2.0)),
        )
    };
    let shown = Line {
        unit: "/s".to_owned(),
        remark: "median 1.2 µs".to_owned(),
        ..line("floors", "RocksDB get", Some(812_345.6), None)
    };
    Report {
        amendments: Vec::new(),
        date: "2026-01-31".to_owned(),
        commit: "0123456789ab".to_owned(),
        mode: "default".to_owned(),
        machine: Machine {
            processor: "Processor X".to_owned(),
            processors: 2,
            memory_bytes: 24 << 30,
            kernel: "6.1.0".to_owned(),
            load_before: 0.05,
        },
        lines: vec![
            line(
                "kv-get",
                "KvGet ÷ an empty RPC",
                Some(0.82),
                Some(Target::AtLeast(0.7)),
            ),
            line(
                "raw-get",
                "RawGet ÷ an empty RPC",
                Some(0.71),
                Some(Target::AtLeast(0.7)),
            ),
            scan,
            idle,
            etcd,
            shown,
        ],
        runs: vec![
            run("KvGet", "A1", 60_000),
            run("fdatasync", "B1", 0),
            run("RawGet, 20000/s offered", "open", 40_000),
        ],
    }
}

const NOTES: &str = "# Notes\n\n## kv-scan\n\nHalf of the time goes into copies.\n";

#[test]
fn report_matches_the_golden_file() {
    let shown = format!(
        "{}\n----\n{}",
        table(&report().lines),
        report().markdown(NOTES)
    );
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/report.txt");
    if std::env::var_os("BLESS").is_some() {
        fs::write(&path, &shown).unwrap();
    }
    assert_eq!(shown, fs::read_to_string(&path).unwrap());
}

#[test]
fn a_report_is_read_again_as_it_was_written() {
    let text = report().to_json().unwrap();
    assert_eq!(Report::from_json(&text).unwrap(), report());
    assert!(Report::from_json("{}").is_err());
}

#[test]
fn amendment_replaces_a_scenario_and_records_its_origin() {
    let again = |commit: &str, value| Report {
        commit: commit.to_owned(),
        lines: vec![line("kv-scan", "rows", Some(value), None)],
        ..Report::default()
    };
    let amended = report()
        .amended(again("first", 1.0))
        .amended(again("second", 2.0));
    let (scans, others): (Vec<_>, Vec<_>) = amended
        .lines
        .iter()
        .partition(|it| it.scenario == "kv-scan");
    assert_eq!(scans, [&again("", 2.0).lines[0]]);
    assert_eq!(others.len(), report().lines.len() - 1);
    assert_eq!(amended.runs, report().runs);
    let text = amended.markdown("");
    assert!(
        text.contains("commit second") && !text.contains("commit first"),
        "{text}"
    );
}

#[test]
fn the_plot_shows_goals_and_latencies() {
    let svg = report().plot().unwrap();
    assert!(svg.starts_with("<svg") && svg.trim_end().ends_with("</svg>"));
    for text in [
        "kv-get  1.17",
        "kv-scan  0.62",
        "idle-server  0.87",
        "RawGet",
        "at half",
    ] {
        assert!(svg.contains(text), "{text}");
    }
    assert!(!svg.contains("raw-put-etcd") && !svg.contains("floors"));
    assert!(Report::default().plot().unwrap().starts_with("<svg"));
}

#[test]
fn a_report_is_saved_with_the_notes_beside_it() {
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().join("bench");
    fs::create_dir(&place).unwrap();
    fs::write(place.join("NOTES.md"), NOTES).unwrap();
    let saved = report().save(&place).unwrap();
    let text = fs::read_to_string(saved.markdown).unwrap();
    assert!(text.contains("- [kv-scan](NOTES.md#kv-scan)\n- idle-server: not explained"));
    let json = fs::read_to_string(saved.json).unwrap();
    assert_eq!(Report::from_json(&json).unwrap(), report());
    assert!(saved.plot.is_file());
}

/// `cargo xtask bench --renew` regenerates the report.
#[test]
fn committed_report_matches_its_json_and_notes() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/bench");
    let read = |name: &str| fs::read_to_string(docs.join(name)).unwrap();
    let report = Report::from_json(&read("latest.json")).unwrap();
    assert_eq!(report.markdown(&read("NOTES.md")), read("REPORT.md"));
}

#[test]
fn report_prints_interval_rounds_and_a_binary_verdict() {
    let text = report().markdown("");
    for row in [
        "| 0.31 | ≥ 0.50 | 0.30 to 0.32 | 8 | **missed** |",
        "| 0.82 | ≥ 0.70 | 0.80 to 0.84 (A/A spread) | 2 | met |",
        "| 0.71 | ≥ 0.70 | 0.70 to 0.72 (A/A spread) | 2 | **missed** (not shown to be met",
    ] {
        assert!(text.contains(row), "{row} is not in {text}");
    }
}

#[test]
fn headline_and_plot_sum_up_the_comparisons_with_tikv() {
    let ycsb = |workload: &str, rival: &str, value| {
        let what =
            format!("YCSB {workload}, 32 threads: operations per server CPU-second ÷ {rival}");

        Line {
            noise: Some(0.2),
            remark: "4 rounds".to_owned(),
            ..line("ycsb", &what, Some(value), Some(Target::AtLeast(2.0)))
        }
    };
    let report = Report {
        lines: vec![
            ycsb("A, raw", "TiKV", 1.0),
            ycsb("C, raw", "TiKV", 4.0),
            ycsb("C, raw", "the last release", 9.0),
            ycsb("A, txn", "TiKV", 3.0),
            line(
                "tpcc",
                "operations per server CPU-second ÷ TiKV",
                None,
                None,
            ),
        ],
        ..Report::default()
    };

    // The mean of two lines has twice the degrees of freedom, and 1/√2 of the standard error.
    let expected = "\
        | Operations per server CPU-second ÷ TiKV | Result | Interval | Goal | Verdict |\n\
        |---|---:|---:|---:|---|\n\
        | YCSB on 12 regions, raw | 2.00 (1.00 to 4.00) | 1.84 to 2.18 | ≥ 2.00 | \
        **met in 1 of 2** |\n\
        | YCSB on 12 regions, transactions | 3.00 | 2.50 to 3.60 | ≥ 2.00 | met |\n";
    assert_eq!(report.headline(), expected);

    let plot = report.plot().unwrap();
    assert!(plot.contains("YCSB on 12 regions, raw: 2.00×"));
}

/// `BLESS=1` rewrites the text between the markers, and the plot.
#[test]
fn readme_headline_matches_the_saved_report() {
    const BEGIN: &str = "<!-- bench:begin -->\n";
    const PLOT: &str = "docs/bench/plot.svg";
    const END: &str = "<!-- bench:end -->";
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let read = |name: &str| fs::read_to_string(root.join(name)).unwrap();
    let report = Report::from_json(&read("docs/bench/latest.json")).unwrap();
    let expected = format!("\n{}\n", report.front_page());
    let readme = read("README.md");
    let (before, rest) = readme.split_once(BEGIN).unwrap();
    let (actual, after) = rest.split_once(END).unwrap();
    if std::env::var_os("BLESS").is_some() {
        let readme = format!("{before}{BEGIN}{expected}{END}{after}");
        fs::write(root.join("README.md"), readme).unwrap();
        fs::write(root.join(PLOT), report.plot().unwrap()).unwrap();
    } else {
        assert!(read(PLOT) == report.plot().unwrap(), "{PLOT} is stale");
        assert_eq!(actual, expected, "run this test with BLESS=1");
    }
}
