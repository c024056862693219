//! Runs a test program with its output in a file, and kills it if one of its tests hangs.
//!
//! The program runs one test at a time. libtest then prints the name of a test before it starts,
//! so the file shows which one is running.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::Context;

use crate::process;

/// How often the output is checked within the time limit.
const CHECKS_PER_LIMIT: u32 = 50;

/// How a program has ended.
pub(super) enum End {
    Exited(ExitStatus),
    /// It was killed during this test, or before its first one.
    Hung(Option<String>),
}

/// Runs `command`, and allows each of its tests the time `limit`.
pub(super) fn run(mut command: Command, log: &Path, limit: Duration) -> anyhow::Result<End> {
    let output =
        File::create(log).with_context(|| format!("failed to create {}", log.display()))?;
    command.stdin(Stdio::null());
    command.stdout(output.try_clone()?).stderr(output);

    let mut child = command
        .spawn()
        .with_context(|| format!("failed to start {}", command.get_program().display()))?;
    let pid = child.id();

    thread::scope(|scope| {
        let (exits, exited) = mpsc::channel();
        scope.spawn(move || exits.send(child.wait()));

        let mut test = None;
        let mut checks = 0;
        while checks < CHECKS_PER_LIMIT {
            if let Ok(status) = exited.recv_timeout(limit / CHECKS_PER_LIMIT) {
                return Ok(End::Exited(status?));
            }

            let running = last_started(&read(log));
            checks = if running == test { checks + 1 } else { 0 };
            test = running;
        }

        kill_with_descendants(pid);
        Ok(End::Hung(test))
    })
}

/// Returns what a program has written to `log`.
pub(super) fn read(log: &Path) -> String {
    String::from_utf8_lossy(&fs::read(log).unwrap_or_default()).into_owned()
}

/// Returns the last test that libtest has announced in `output`.
pub(super) fn last_started(output: &str) -> Option<String> {
    output.lines().rev().find_map(|line| {
        let (name, _) = line.strip_prefix("test ")?.split_once(" ...")?;
        Some(name.to_owned())
    })
}

/// Kills a test program and its servers. They stay in our process group, so that Ctrl-C reaches
/// them, and must therefore be found one by one.
fn kill_with_descendants(root: u32) {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let descends_from_root = |pid: &u32| {
        let mut ancestors = std::iter::successors(parent_of(*pid), |pid| parent_of(*pid));
        ancestors.any(|ancestor| ancestor == root)
    };

    // A minimal machine has `kill` only in its shell.
    let mut kill = Command::new("sh");
    kill.args(["-c", "kill -KILL \"$@\"", "sh", &root.to_string()]);
    kill.args(pids.filter(descends_from_root).map(|pid| pid.to_string()));
    process::ask(&mut kill);
}

fn parent_of(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;

    parent.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};

    use super::*;

    fn shell(script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]);
        shell
    }

    fn run_script(name: &str, script: &str, limit: Duration) -> (End, String) {
        let log = std::env::temp_dir().join(format!("xtask-{name}-{}", std::process::id()));
        let end = run(shell(script), &log, limit).unwrap();
        let output = read(&log);

        fs::remove_file(log).unwrap();
        (end, output)
    }

    #[test]
    fn failing_program_is_reported_and_its_output_kept() {
        let limit = Duration::from_secs(600);
        let (end, output) = run_script("failing", "echo expected >&2; exit 1", limit);

        assert!(matches!(end, End::Exited(status) if status.code() == Some(1)));
        assert_eq!(output, "expected\n");
    }

    #[test]
    fn program_that_logs_but_starts_no_further_test_is_killed() {
        let script = "while true; do echo still here; sleep 0.01; done";
        let (end, _) = run_script("hanging", script, Duration::from_millis(100));

        assert!(matches!(end, End::Hung(None)));
    }

    #[test]
    fn running_test_is_the_last_that_has_started() {
        let output = "running 2 tests\ntest a ... ok\ntest b::c ... a log line\nanother\n";

        assert_eq!(last_started(output).as_deref(), Some("b::c"));
    }

    #[test]
    fn descendants_are_killed_too() {
        let mut command =
            shell("exec 3<&0; ( (echo started; read line <&3; echo survived) & wait) & wait");
        command.stdin(Stdio::piped());
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        assert_eq!(lines.next().unwrap().unwrap(), "started");

        kill_with_descendants(child.id());

        // A survivor would now end its read.
        drop(child.stdin.take());
        assert_eq!(lines.count(), 0);
        assert!(!child.wait().unwrap().success());
    }
}
