//! Polling until a server is ready or has finished background work.
//!
//! The functions poll until a deadline and report the condition that was not met. Must never: wait
//! for a process that has exited.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use test_cluster::Process;

/// The polling interval: short compared with a start, long compared with one poll.
const POLL: Duration = Duration::from_millis(20);

/// Polls `look` until it returns a value. After `timeout`, fails with the last reason it returned.
pub(crate) fn until<T>(
    timeout: Duration,
    mut look: impl FnMut() -> anyhow::Result<Result<T, String>>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        let missing = match look()? {
            Ok(found) => return Ok(found),
            Err(missing) => missing,
        };
        if Instant::now() >= deadline {
            bail!("after {timeout:?}: {missing}");
        }
        // The other process sends no notification, so poll.
        std::thread::sleep(POLL);
    }
}

/// Retries `attempt` until it succeeds. If `timeout` passes or the process exits, fails with the
/// last error and the tail of the log.
pub(super) fn ready<T>(
    name: &str,
    process: &mut Process,
    timeout: Duration,
    mut attempt: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        let failure = match attempt() {
            Ok(response) => return Ok(response),
            Err(failure) => failure,
        };
        process.check_running()?;
        if Instant::now() >= deadline {
            return Err(failure).with_context(|| {
                let log = process.log_tail();
                format!("{name} does not respond within {timeout:?}:\n{log}")
            });
        }
        // The other process sends no notification when it starts to listen, so poll.
        std::thread::sleep(POLL);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tempfile::TempDir;

    use super::*;

    fn shell(script: &str) -> (TempDir, Process) {
        let home = TempDir::new().unwrap();
        let arguments = ["-c".to_owned(), script.to_owned()];
        let log = home.path().join("log");
        let process = Process::spawn("shell", Path::new("/bin/sh"), &arguments, &log).unwrap();
        (home, process)
    }

    #[test]
    fn timeout_reports_the_unmet_condition() {
        let mut looks = 0;
        let found = until(Duration::from_secs(60), || {
            looks += 1;
            Ok(if looks == 3 {
                Ok(looks)
            } else {
                Err(String::new())
            })
        });
        assert_eq!(found.unwrap(), 3);
        let error = until(Duration::ZERO, || Ok(Err::<(), _>("no leader".to_owned())));
        assert!(error.unwrap_err().to_string().contains("no leader"));
    }

    #[test]
    fn the_first_success_ends_the_wait() {
        let (_home, mut process) = shell("exec sleep 60");
        let mut attempts = 0;
        let response = ready("shell", &mut process, Duration::from_secs(60), || {
            attempts += 1;
            anyhow::ensure!(attempts == 3, "not at the first");
            Ok(attempts)
        });
        assert_eq!(response.unwrap(), 3);
    }

    #[test]
    fn the_deadline_is_an_error_with_its_reason() {
        let (_home, mut process) = shell("exec sleep 60");
        let timeout = Duration::from_millis(50);
        let error = ready("shell", &mut process, timeout, || -> anyhow::Result<()> {
            bail!("no listener")
        })
        .unwrap_err();
        let text = format!("{error:#}");
        assert!(
            text.contains("shell does not respond within 50ms"),
            "{text}"
        );
        assert!(text.contains("no listener"), "{text}");
    }

    #[test]
    fn a_process_that_ended_is_not_waited_for() {
        let (_home, mut process) = shell("echo 'port in use' >&2; exit 3");
        let begin = Instant::now();
        let timeout = Duration::from_secs(60);
        let error = ready("shell", &mut process, timeout, || -> anyhow::Result<()> {
            bail!("no listener")
        })
        .unwrap_err();
        let text = format!("{error:#}");
        assert!(text.contains("shell ended with"), "{text}");
        assert!(text.contains("port in use"), "{text}");
        assert!(begin.elapsed() < timeout);
    }
}
