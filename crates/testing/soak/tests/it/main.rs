//! Runs the program against real servers.

#![allow(clippy::unwrap_used, reason = "these are tests")]

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use client::{Client, Scan};
use futures::TryStreamExt as _;
use serde_json::Value;
use test_cluster::{TikvServer, binaries, ports_in_a_row};
use tokio::signal::unix::{SignalKind, signal};

const FAILED: i32 = 1;
const GOAL_MISSED: i32 = 3;
const UNFINISHED: i32 = 4;

fn soak(home: &Path, flags: &[&str]) -> Command {
    let programs = binaries::tikv_server().unwrap().with_file_name("");

    let mut command = Command::new(env!("CARGO_BIN_EXE_soak"));
    command.env(binaries::OVERRIDE, programs);
    command
        .arg("--dir")
        .arg(home)
        .arg("--data=1MiB")
        .args(flags);
    command
}

/// Returns the exit code, and all that the program has printed.
fn run(mut command: Command) -> (i32, String) {
    let output = command.output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();

    (output.status.code().unwrap(), printed)
}

/// Sends a signal once the program has printed `words`. Returns its exit code, if it has one.
fn signal_after(mut command: Command, words: &str, signal: &str) -> Option<i32> {
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let stdout = BufReader::new(child.stdout.take().unwrap());

    let mut lines = stdout.lines().map(Result::unwrap);
    assert!(
        lines.any(|line| line.contains(words)),
        "no line has {words}"
    );

    send_signal(&child, signal);

    lines.for_each(drop);
    child.wait().unwrap().code()
}

fn send_signal(child: &Child, signal: &str) {
    let kill = format!("kill -{signal} {}", child.id());
    let status = Command::new("sh").args(["-c", &kill]).status().unwrap();

    assert!(status.success());
}

async fn given_cluster() -> (TikvServer, Client, String) {
    let server = TikvServer::builder().start().await.unwrap();
    let pd = server.pd_address().to_string();

    let client = Client::connect(&pd).await.unwrap();
    (server, client, format!("--pd={pd}"))
}

async fn keys(client: &Client) -> Vec<String> {
    let snapshot = client.snapshot().await.unwrap();
    let pairs = snapshot.scan(Scan::from(..).keys_only());

    let keys = pairs.map_ok(|(key, _)| String::from_utf8(key).unwrap());
    keys.try_collect().await.unwrap()
}

fn blob_files(server: &TikvServer) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(server.data_dir().join("db")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());

    let is_blob_file = |path: &PathBuf| path.extension() == Some("blob".as_ref());
    paths.filter(is_blob_file).collect()
}

#[tokio::test]
async fn prefix_with_other_data_is_refused() {
    let (_server, client, pd) = given_cluster().await;
    let home = tempfile::tempdir().unwrap();

    let put = client.transact(async |txn| txn.put("soak/mine", "1").await);
    put.await.unwrap();

    let (exit_code, printed) = run(soak(home.path(), &[&pd]));
    assert_eq!(exit_code, FAILED);
    assert!(
        printed.contains("other data, such as soak/mine"),
        "{printed}"
    );
    assert_eq!(keys(&client).await, ["soak/mine"]);
}

#[tokio::test]
async fn api_v2_without_a_keyspace_gets_advice() {
    let builder =
        TikvServer::builder().config("storage.api-version = 2\nstorage.enable-ttl = true");
    let server = builder.start().await.unwrap();
    let pd = format!("--pd={}", server.pd_address());
    let home = tempfile::tempdir().unwrap();

    let (exit_code, printed) = run(soak(home.path(), &[&pd]));
    assert_eq!(exit_code, FAILED);
    assert!(printed.contains("needs --keyspace"), "{printed}");
}

#[tokio::test]
async fn run_goes_on_after_a_kill_and_notices_a_lost_value() {
    let (_server, client, pd) = given_cluster().await;
    let home = tempfile::tempdir().unwrap();
    let command = || soak(home.path(), &[&pd, "--length=4m"]);

    assert_eq!(signal_after(command(), "warm-up", "KILL"), None);
    assert_eq!(signal_after(command(), "warm-up", "INT"), Some(UNFINISHED));

    let report = fs::read_to_string(home.path().join("report.md")).unwrap();
    assert!(report.contains("The program was killed"), "{report}");

    let keys = keys(&client).await;
    assert!(keys.iter().all(|key| key.starts_with("soak/")));

    // The last key is the claim. The rows before it were inserted, and have had only one write.
    let lost = &keys[keys.len() - 2];
    let delete = client.transact(async |txn| txn.delete(lost).await);
    delete.await.unwrap();

    assert_eq!(signal_after(command(), "warm-up", "INT"), Some(FAILED));
    let report = fs::read_to_string(home.path().join("report.md")).unwrap();
    assert!(report.contains(&format!("{lost} has no value")), "{report}");
}

#[tokio::test]
async fn restart_of_a_given_server_while_the_run_is_stopped_is_an_exit() {
    let (server, _client, pd) = given_cluster().await;
    let home = tempfile::tempdir().unwrap();
    let command = || soak(home.path(), &[&pd]);

    assert_eq!(signal_after(command(), "peak", "INT"), Some(UNFINISHED));

    // A server reports its start in whole seconds, so a real restart might come too soon to show.
    // The run gets an earlier start to remember instead.
    let path = home.path().join("state.json");
    let mut state: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let start_time = &mut state["totals"]["start-times"][server.status_address().to_string()];
    *start_time = Value::from(start_time.as_f64().unwrap() - 1.0);
    fs::write(&path, state.to_string()).unwrap();

    assert_eq!(signal_after(command(), "peak", "INT"), Some(FAILED));

    let report = fs::read_to_string(home.path().join("report.md")).unwrap();
    assert!(report.contains("| exits of a server | 1 |"), "{report}");
}

#[tokio::test]
async fn full_compaction_rewrites_the_blob_files() {
    let (server, client, pd) = given_cluster().await;
    let home = tempfile::tempdir().unwrap();

    let large_value = vec![1; 64 << 10];
    let put = client.transact(async |txn| txn.put("other", large_value.clone()).await);
    put.await.unwrap();

    // A compaction begins with a flush, which writes the value to a blob file.
    let mut flush = Command::new(binaries::tikv_ctl().unwrap());
    flush.args([&pd, "compact"]);
    assert_eq!(run(flush).0, 0);

    let old_files = blob_files(&server);
    assert!(!old_files.is_empty());

    let (exit_code, printed) = run(soak(home.path(), &[&pd, "--length=5s"]));
    assert!(matches!(exit_code, 0 | GOAL_MISSED), "{printed}");

    assert!(blob_files(&server).is_disjoint(&old_files));
}

#[tokio::test]
async fn closed_terminal_stops_the_run() {
    let (_server, _client, pd) = given_cluster().await;
    let home = tempfile::tempdir().unwrap();

    // Under `nohup`, the program would inherit an ignored SIGHUP. It inherits no handler.
    let _handler = signal(SignalKind::hangup()).unwrap();

    let mut command = soak(home.path(), &[&pd]);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();

    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("peak")));
    drop(lines);

    send_signal(&child, "HUP");
    assert_eq!(child.wait().unwrap().code(), Some(UNFINISHED));
}

#[test]
fn own_servers_pass_every_step_across_an_interrupted_replacement() {
    let home = tempfile::tempdir().unwrap();
    let first_port = format!("--first-port={}", ports_in_a_row(12));
    let command = || soak(home.path(), &["--length=30s", "--memory=0", &first_port]);

    assert_eq!(
        signal_after(command(), "replacement", "INT"),
        Some(UNFINISHED)
    );

    // The ratios of such short steps mean nothing, so a goal may be missed.
    let (exit_code, printed) = run(command());
    assert!(matches!(exit_code, 0 | GOAL_MISSED), "{printed}");
    for reason in [
        "not measured yet",
        "not verified",
        "no metrics",
        "restarted",
    ] {
        assert!(!printed.contains(reason), "{printed}");
    }

    let state = fs::read(home.path().join("state.json")).unwrap();
    let state: Value = serde_json::from_slice(&state).unwrap();
    assert!(state["totals"]["load-seconds"].as_f64() > Some(30.0));

    let comparison = state["log-backup"]["comparison"].as_str().unwrap();
    assert!(comparison.contains("up to"), "{comparison}");

    let report = fs::read_to_string(home.path().join("report.md")).unwrap();
    assert!(report.contains(comparison), "{report}");
    assert!(
        report.contains("| defects of the log backup | 0 |"),
        "{report}"
    );

    let plots = fs::read_to_string(home.path().join("plots.svg")).unwrap();
    assert!(plots.contains("Resident memory") && plots.contains("replacement"));
}
