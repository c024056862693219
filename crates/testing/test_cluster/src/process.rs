//! A server as a child process. Its output goes to a file, it is killed when its handle is dropped,
//! and a failing test prints the end of its log.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tempfile::TempDir;
use tokio::time::{Instant, MissedTickBehavior, interval};

/// How much of a log a failing test prints.
const TAIL_LINES: usize = 60;
/// Interval at which a process is polled.
const POLL: Duration = Duration::from_millis(20);

/// A running or exited child process. Dropping it kills it.
#[derive(Debug)]
pub struct Process {
    name: &'static str,
    child: Child,
    log: PathBuf,
    started: Instant,
}

impl Process {
    /// Starts `binary` and appends its output to `log`.
    pub fn spawn(
        name: &'static str,
        binary: &Path,
        arguments: &[String],
        log: &Path,
    ) -> anyhow::Result<Process> {
        let mut command = Command::new(binary);
        command.args(arguments);
        Process::spawn_command(name, command, log)
    }

    /// Starts `command` like [`Process::spawn`], for a caller that sets its environment.
    pub fn spawn_command(
        name: &'static str,
        mut command: Command,
        log: &Path,
    ) -> anyhow::Result<Process> {
        let output = File::options()
            .create(true)
            .append(true)
            .open(log)
            .with_context(|| format!("open {}", log.display()))?;
        command.stdin(Stdio::null());
        command.stdout(output.try_clone()?).stderr(output);
        let started = Instant::now();
        let child = command
            .spawn()
            .with_context(|| format!("start {}", command.get_program().display()))?;
        Ok(Process {
            name,
            child,
            log: log.to_owned(),
            started,
        })
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the time at which the process was started.
    pub fn started(&self) -> Instant {
        self.started
    }

    /// Returns the exit status if the process has exited.
    pub fn exit_status(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        self.child
            .try_wait()
            .with_context(|| format!("wait for {}", self.name))
    }

    /// Fails if the process has exited.
    pub fn check_running(&mut self) -> anyhow::Result<()> {
        match self.exit_status()? {
            Some(status) => bail!(
                "{} ended with {}:\n{}",
                self.name,
                describe(status),
                self.log_tail()
            ),
            None => Ok(()),
        }
    }

    /// Fails if the log has [`complaints`](Self::complaints).
    pub(crate) fn check_no_complaints(&self) -> anyhow::Result<()> {
        let complaints = self.complaints();

        ensure!(
            complaints.is_empty(),
            "{} logged errors:\n{}",
            self.name,
            complaints.join("\n")
        );
        Ok(())
    }

    /// Sends SIGTERM, and expects the exit code 0 within `timeout`.
    pub async fn stop(&mut self, timeout: Duration) -> anyhow::Result<()> {
        self.terminate()?;

        let status = self.wait(timeout).await?;
        ensure!(
            status.success(),
            "{} ended with {}",
            self.name,
            describe(status)
        );
        Ok(())
    }

    /// Sends SIGKILL and waits until the process is reaped.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.child
            .kill()
            .with_context(|| format!("kill {}", self.name))?;
        self.child
            .wait()
            .with_context(|| format!("wait for {}", self.name))?;
        Ok(())
    }

    /// Sends SIGTERM.
    pub fn terminate(&mut self) -> anyhow::Result<()> {
        self.signal("TERM")
    }

    /// Sends SIGSTOP. The process is paused until [`Process::resume`].
    pub fn pause(&mut self) -> anyhow::Result<()> {
        self.signal("STOP")
    }

    /// Sends SIGCONT.
    pub fn resume(&mut self) -> anyhow::Result<()> {
        self.signal("CONT")
    }

    /// Sends a signal through the shell, because std can only send SIGKILL.
    fn signal(&mut self, name: &str) -> anyhow::Result<()> {
        if let Some(status) = self.exit_status()? {
            bail!(
                "{} ended before it was sent SIG{name}: {}",
                self.name,
                describe(status)
            );
        }
        let sent = Command::new("/bin/sh")
            .args(["-c", "kill -\"$0\" \"$1\"", name, &self.pid().to_string()])
            .status()
            .context("start a shell")?;
        if !sent.success() {
            bail!("could not send SIG{name} to {}", self.name);
        }
        Ok(())
    }

    /// Waits for the process to exit.
    pub async fn wait(&mut self, timeout: Duration) -> anyhow::Result<ExitStatus> {
        let name = self.name;
        poll_until(timeout, &format!("end of {name}"), || {
            Ok(self.child.try_wait()?)
        })
        .await
    }

    /// Returns the whole output of the process.
    pub fn log(&self) -> String {
        // The log may be invalid UTF-8 if the process was killed while writing.
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Returns the last lines of the output.
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }

    /// Returns the error, fatal and panic lines of the log, which a healthy server never prints.
    pub fn complaints(&self) -> Vec<String> {
        const SIGNS: [&str; 3] = ["[ERROR]", "[FATAL]", "panicked at"];
        let log = self.log();
        let complaint = |line: &&str| SIGNS.iter().any(|sign| line.contains(sign));
        log.lines().filter(complaint).map(str::to_owned).collect()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already, and `drop` cannot report other errors.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            #[allow(
                clippy::print_stderr,
                reason = "the harness shows it with the failing test"
            )]
            {
                eprintln!(
                    "---- end of the log of {} ----\n{}",
                    self.name,
                    self.log_tail()
                );
            }
        }
    }
}

/// Keeps the files of a server for debugging if the test is failing.
pub(crate) fn keep_if_failing(home: &mut TempDir) {
    if std::thread::panicking() {
        home.disable_cleanup(true);
        #[allow(
            clippy::print_stderr,
            reason = "the harness shows it with the failing test"
        )]
        {
            eprintln!("kept {}", home.path().display());
        }
    }
}

/// Describes an exit status for a message.
pub(crate) fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "an unknown end".to_owned(),
    }
}

/// Polls `probe` until it returns a value.
pub(crate) async fn poll_until<T>(
    timeout: Duration,
    what: &str,
    mut probe: impl FnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + timeout;
    let mut ticks = ticks();
    loop {
        if let Some(found) = probe()? {
            return Ok(found);
        }
        if Instant::now() >= deadline {
            bail!("timed out after {timeout:?} waiting for the {what}");
        }
        ticks.tick().await;
    }
}

/// Returns the interval for polling a process.
pub(crate) fn ticks() -> tokio::time::Interval {
    let mut ticks = interval(POLL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

#[cfg(test)]
mod tests {
    use test_tools::tier::time_limit;

    use super::*;

    fn shell(script: &str, log: &Path) -> Process {
        let arguments = ["-c".to_owned(), script.to_owned()];
        Process::spawn("shell", Path::new("/bin/sh"), &arguments, log).unwrap()
    }

    #[tokio::test]
    async fn output_and_end_are_seen() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let mut process = shell(
            "echo '[INFO] fine'; echo '[ERROR] not fine' >&2; exit 3",
            &log,
        );
        let status = process
            .wait(time_limit(Duration::from_secs(10)))
            .await
            .unwrap();
        assert_eq!(describe(status), "exit code 3");
        assert_eq!(process.log_tail(), "[INFO] fine\n[ERROR] not fine");
        assert_eq!(process.complaints(), ["[ERROR] not fine"]);
    }

    #[tokio::test]
    async fn sigterm_is_delivered_and_wait_times_out() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let mut process = shell("exec tail -f /dev/null", &log);
        let error = process.wait(Duration::from_millis(20)).await.unwrap_err();
        assert!(error.to_string().contains("timed out"), "{error}");
        process.terminate().unwrap();
        let status = process
            .wait(time_limit(Duration::from_secs(10)))
            .await
            .unwrap();
        assert_eq!(describe(status), "signal 15");
        assert!(process.terminate().is_err());
    }
}
