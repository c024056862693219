//! Runs the quick start of the top-level README: the playground, a put and a get.
//!
//! `cargo xtask playground` builds the binaries and then executes `tikv-ctl playground`. The tests
//! run that command with the binaries that are already built, on free ports.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use signal_hook::consts::SIGHUP;
use tempfile::TempDir;
use test_cluster::{Process, Wait, binaries, ports_in_a_row};
use test_tools::tier::time_limit;
use tikv_client::TransactionClient;

use crate::clients;
use crate::failures::ctl;
use crate::pages::blocks;

const README: &str = include_str!("../../../../../README.md");
const HTTP_API_PAGE: &str = include_str!("../../../../../docs/programs/http-api.md");
/// The ports of a playground of three servers.
const PORTS: usize = 29;
const TIMEOUT: Duration = Duration::from_secs(90);

/// Returns the arguments of `tikv-ctl` for the README's playground command.
fn playground_arguments(first_port: u16) -> Vec<String> {
    let mut lines = blocks(README, "sh")[0].lines();
    let command = lines.find_map(|line| line.strip_prefix("cargo xtask "));
    // The default ports may be in use.
    let command = format!("{} --first-port {first_port}", command.unwrap());
    command.split(' ').map(str::to_owned).collect()
}

/// Replaces the default ports in `text` with those that `--first-port` selects.
fn with_ports(text: &str, first_port: u16) -> String {
    let mut parts = text.split("127.0.0.1:");
    let mut replaced = parts.next().unwrap().to_owned();
    for part in parts {
        let (port, rest) = part.split_at(part.find(|c: char| !c.is_ascii_digit()).unwrap());
        let offset = match port {
            "2379" => 0,
            "2389" => 19,
            "2399" => 20,
            "20180" => 2,
            "20181" => 4,
            "20182" => 6,
            "20280" => 26,
            _ => panic!("the README shows the unknown port {port}"),
        };
        replaced += &format!("127.0.0.1:{}{rest}", first_port + offset);
    }
    replaced
}

/// Returns whether `line` equals `pattern`, in which `…` stands for any text.
fn line_matches(pattern: &str, line: &str) -> bool {
    let Some((prefix, pattern)) = pattern.split_once('…') else {
        return pattern == line;
    };
    line.strip_prefix(prefix).is_some_and(|rest| {
        (0..=rest.len()).any(|at| rest.get(at..).is_some_and(|it| line_matches(pattern, it)))
    })
}

fn assert_documented(documented: &str, printed: &str) {
    let mut pairs = documented.lines().zip(printed.lines());
    assert!(
        documented.lines().count() == printed.lines().count()
            && pairs.all(|(pattern, line)| line_matches(pattern, line)),
        "the README shows:\n{documented}\nbut the output is:\n{printed}"
    );
}

/// Waits for the first line of the playground's output that satisfies `is_wanted`.
pub(crate) async fn wait_for_line(playground: &mut Process, is_wanted: fn(&str) -> bool) -> String {
    let mut wait = Wait::up_to(TIMEOUT);
    loop {
        let log = playground.log();
        if let Some(line) = log.lines().find(|line| is_wanted(line)) {
            return line.to_owned();
        }
        assert_eq!(playground.exit_status().unwrap(), None, "{log}");
        wait.pause(format!("the playground is not ready: {log}"))
            .await;
    }
}

async fn put_and_get(pds: &[&str], value: &str) -> tikv_client::Result<()> {
    let endpoints = pds.iter().map(|pd| (*pd).to_owned()).collect();
    let client = TransactionClient::new_with_config(endpoints, clients::config()).await?;
    let mut writer = client.begin_optimistic().await?;
    writer.put("k".to_owned(), value.to_owned()).await?;
    writer.commit().await?;
    let mut reader = client.begin_optimistic().await?;
    let found = reader.get("k".to_owned()).await?;
    reader.rollback().await?;
    assert_eq!(found.as_deref(), Some(value.as_bytes()));
    Ok(())
}

/// Returns the exit code and the verdict of `tikv-ctl status`.
fn verdict(pd: &str) -> (Option<i32>, Value) {
    let output = ctl(&[pd.to_owned()], "--json status");
    let mut report: Value = serde_json::from_slice(&output.stdout).unwrap();
    (output.status.code(), report["verdict"].take())
}

fn is_running(pid: u64) -> bool {
    // A zombie process would still accept a signal.
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ")
        .is_some_and(|(_, rest)| !rest.starts_with('Z'))
}

#[tokio::test]
async fn readme_quick_start_prints_the_documented_output() {
    let home = TempDir::with_prefix("tikv-playground-test-").unwrap();
    let log = home.path().join("log");
    let first_port = ports_in_a_row(PORTS);
    let arguments = playground_arguments(first_port);
    let program = binaries::tikv_ctl().unwrap();
    let mut playground = Process::spawn("the playground", &program, &arguments, &log).unwrap();
    wait_for_line(&mut playground, |line| line.contains("Ctrl-C")).await;
    let welcome = playground.log();

    let mut results = Vec::new();
    let session = blocks(README, "console")[0];
    for step in session.split("$ target/debug/tikv-ctl ").skip(1) {
        let (command, documented) = step.split_once('\n').unwrap();
        let output = ctl(&[format!("127.0.0.1:{first_port}")], command);
        results.push((documented, output));
    }
    let mut curl_results = run_curl_commands(README, first_port);
    curl_results.extend(run_curl_commands(HTTP_API_PAGE, first_port));

    // Stop the cluster first, so that a failed assertion leaves no server running.
    playground.terminate().unwrap();
    let ended = playground.wait(time_limit(TIMEOUT)).await.unwrap();
    assert!(ended.success(), "{}", playground.log());

    assert_documented(&with_ports(blocks(README, "text")[0], first_port), &welcome);
    assert_eq!(results.len(), 2, "the README shows a put and a get");
    for (documented, output) in results {
        assert!(output.status.success(), "{output:?}");
        assert_documented(documented, &String::from_utf8_lossy(&output.stdout));
    }
    for (documented, printed) in curl_results {
        assert_documented(documented, printed.trim_end());
    }
}

/// Returns what a page shows for each of its `curl` commands, and what that has printed.
fn run_curl_commands(page: &'static str, first_port: u16) -> Vec<(&'static str, String)> {
    if !test_tools::skip::has_programs(&["curl"]) {
        return Vec::new();
    }

    let blocks = page.split("```console\n$ curl ").skip(1);
    let blocks = blocks.map(|rest| rest.split_once("```").unwrap().0);
    let steps = Vec::from_iter(blocks.flat_map(|block| block.split("$ curl ")));
    assert!(steps.len() >= 3, "{steps:?}");

    let run = |step: &'static str| {
        let (arguments, documented) = step.split_once('\n').unwrap();
        let script = format!(
            "exec curl --noproxy '*' {}",
            with_ports(arguments, first_port)
        );

        let mut shell = Command::new("/bin/sh");
        let mut curl = shell
            .args(["-c", &script])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();

        // A watch does not end.
        let lines = BufReader::new(curl.stdout.take().unwrap()).lines();
        let lines = Vec::from_iter(lines.take(documented.lines().count()).map(Result::unwrap));
        curl.kill().unwrap();
        curl.wait().unwrap();

        (documented, lines.join("\n"))
    };
    steps.into_iter().map(run).collect()
}

#[tokio::test]
async fn playground_survives_a_killed_server_and_cleans_up_on_exit() {
    let home = TempDir::with_prefix("tikv-playground-test-").unwrap();
    let log = home.path().join("log");
    let mut arguments = playground_arguments(ports_in_a_row(PORTS));
    arguments.push("--json".to_owned());
    let program = binaries::tikv_ctl().unwrap();
    let mut playground = Process::spawn("the playground", &program, &arguments, &log).unwrap();
    let cluster = wait_for_line(&mut playground, |line| line.starts_with('{')).await;
    let cluster: Value = serde_json::from_str(&cluster).unwrap();
    let pds = cluster["pds"].as_array().unwrap().iter();
    let pds: Vec<&str> = pds.map(|pd| pd.as_str().unwrap()).collect();
    assert_eq!((pds.len(), pds[0]), (3, cluster["pd"].as_str().unwrap()));
    let pd = &pds.join(",");
    put_and_get(&pds, "before").await.unwrap();
    // The disk of this machine may be nearly full.
    let healthy = [(Some(0), "whole".into()), (Some(3), "degraded".into())];
    assert!(healthy.contains(&verdict(pd)));

    let pids = cluster["servers"].as_array().unwrap().iter();
    let pids: Vec<u64> = pids.map(|server| server["pid"].as_u64().unwrap()).collect();
    assert_eq!(pids.len(), 3);

    // This server hosts the first PD member, which is the PD leader. Every shell has `kill`.
    let mut kill = Command::new("/bin/sh");
    kill.args(["-c", &format!("kill -9 {}", pids[0])]);
    assert!(kill.status().unwrap().success());
    let mut wait = Wait::up_to(TIMEOUT);
    // `tikv-client` fails while its cached leader is the dead server.
    while let Err(error) = put_and_get(&pds, "without one").await {
        wait.pause(format!("no new leader: {error}")).await;
    }
    while !playground.log().contains("tikv-1 restarted") {
        wait.pause(playground.log()).await;
    }

    playground.terminate().unwrap();
    let ended = playground.wait(time_limit(TIMEOUT)).await.unwrap();
    assert!(ended.success(), "{}", playground.log());
    assert_eq!(verdict(pd), (Some(5), "down".into()));
    assert!(!pids.iter().any(|pid| is_running(*pid)));
    let data = cluster["data_dir"].as_str().unwrap();
    assert!(
        !std::path::Path::new(data).exists(),
        "{data} is still there"
    );
}

/// Returns the command for a playground of one server, with its temporary data in `home`.
fn small_playground(home: &TempDir, first_port: u16) -> Command {
    let mut command = Command::new(binaries::tikv_ctl().unwrap());
    command.args(playground_arguments(first_port));
    command.args(["--servers", "1", "--json"]);
    command.env("TMPDIR", home.path());
    command
}

fn assert_nothing_is_left(home: &TempDir, first_port: u16) {
    let pd = std::net::TcpStream::connect(("127.0.0.1", first_port));

    assert!(pd.is_err(), "the server still runs");
    assert_eq!(home.path().read_dir().unwrap().count(), 0);
}

#[test]
fn playground_cleans_up_when_its_terminal_closes() {
    // Under `nohup`, the playground would inherit an ignored SIGHUP. It inherits no handler.
    signal_hook::flag::register(SIGHUP, Arc::default()).unwrap();

    let home = TempDir::with_prefix("tikv-playground-test-").unwrap();
    let first_port = ports_in_a_row(PORTS);
    let mut command = small_playground(&home, first_port);
    let mut playground = command.stdout(Stdio::piped()).spawn().unwrap();

    let mut lines = BufReader::new(playground.stdout.take().unwrap()).lines();
    assert!(lines.next().unwrap().unwrap().contains("data_dir"));

    let mut kill = Command::new("/bin/sh");
    kill.args(["-c", &format!("kill -HUP {}", playground.id())]);
    assert!(kill.status().unwrap().success());

    assert!(playground.wait().unwrap().success());
    assert_nothing_is_left(&home, first_port);
}

#[test]
fn playground_cleans_up_when_its_output_is_closed() {
    let home = TempDir::with_prefix("tikv-playground-test-").unwrap();
    let first_port = ports_in_a_row(PORTS);

    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);

    let mut command = small_playground(&home, first_port);
    let output = command.stdout(writer).output().unwrap();

    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("failed to print the addresses"), "{error}");
    assert_nothing_is_left(&home, first_port);
}

#[tokio::test]
async fn playground_reports_a_port_in_use() {
    // The other ports of the playground must be free, or it may name one of those.
    let taken = std::net::TcpListener::bind(("127.0.0.1", ports_in_a_row(PORTS))).unwrap();
    let address = taken.local_addr().unwrap();
    let port = address.port().to_string();
    let program = binaries::tikv_ctl().unwrap();
    let rejected = Command::new(program)
        .args(["playground", "--first-port", &port])
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&rejected.stderr);
    assert!(stderr.contains(&format!("{address} is in use")), "{stderr}");
    assert!(stderr.contains("--first-port"), "{stderr}");
    assert!(!rejected.status.success());
}
