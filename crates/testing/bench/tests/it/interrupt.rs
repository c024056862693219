//! Tests a stop signal during a measurement.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use test_cluster::binaries;

/// Whether there is such a process, and it has not ended.
fn is_running(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat"))
        .ok()
        .and_then(|stat| Some(stat.rsplit_once(')')?.1.trim_start().starts_with('Z')))
        .is_some_and(|has_ended| !has_ended)
}

#[test]
fn sigterm_kills_the_child_servers() {
    // The program starts the server of the same build.
    let server = binaries::tikv_server().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let mut bench = Command::new(env!("CARGO_BIN_EXE_bench"))
        // The server of `batch-kv-get` outlives it, and the next scenario keeps the program busy.
        .args(["--mode", "smoke"])
        .args(["--only", "batch-kv-get", "--only", "rolling-restart"])
        .arg("--out")
        .arg(directory.path())
        .env("TIKV_TEST_BINARIES", server.parent().unwrap())
        .env("TMPDIR", directory.path())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let said = BufReader::new(bench.stderr.take().unwrap());
    let server = said
        .lines()
        .map_while(Result::ok)
        .find_map(|line| line.rsplit_once("pid ")?.1.trim().parse::<u32>().ok())
        .expect("it says which server it has started");
    assert!(is_running(server));
    let pid = Pid::from_raw(i32::try_from(bench.id()).unwrap()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    assert_eq!(bench.wait().unwrap().code(), Some(128 + 15));
    assert!(!is_running(server), "{server} was left behind");
}
