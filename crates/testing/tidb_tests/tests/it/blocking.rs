//! Blocking calls for these tests, which are synchronous because their SQL client is.

use std::process::Command;
use std::time::Duration;

use test_cluster::{Process, binaries};
use tokio::runtime::Builder;
use tokio::time::Instant;

const WAIT_TIME_MAX: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Polls `is_reached` until it returns true, and fails the test after ten minutes.
#[track_caller]
pub(crate) fn wait_until(goal: &str, mut is_reached: impl FnMut() -> bool) {
    let deadline = Instant::now() + WAIT_TIME_MAX;

    while !is_reached() {
        assert!(Instant::now() < deadline, "timed out waiting until {goal}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Sends SIGTERM, and waits until the process has exited.
pub(crate) fn terminate(process: &mut Process) {
    process.terminate().unwrap();

    wait_until("the process has exited", || {
        process.exit_status().unwrap().is_some()
    });
}

/// Runs a call of `test_cluster`. Its servers are processes, so they outlive the runtime.
pub(crate) fn block_on<T>(call: impl Future<Output = T>) -> T {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();

    runtime.block_on(call)
}

/// Returns `tikv-ctl` for a cluster, with words that spaces separate.
pub(crate) fn ctl(pd_endpoints: &[String], words: &str) -> Command {
    let mut command = Command::new(binaries::tikv_ctl().unwrap());
    command.args(["--pd", &pd_endpoints.join(",")]);

    command.args(words.split(' '));
    command
}
