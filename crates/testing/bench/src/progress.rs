//! Progress output: one line per run.
//!
//! On a terminal, the line of the current run counts the seconds. Otherwise a line is printed when
//! its run ends.

use std::io::{IsTerminal as _, Write as _};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// How often the line changes.
const TICK: Duration = Duration::from_millis(200);

/// Prints progress to standard error.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    shown: Shown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shown {
    Ticking,
    Lines,
    Nothing,
}

impl Progress {
    /// Creates the output, with a live counter if standard error is a terminal.
    pub fn of_stderr() -> Progress {
        let shown = if std::io::stderr().is_terminal() {
            Shown::Ticking
        } else {
            Shown::Lines
        };
        Progress { shown }
    }

    /// Creates an output that prints nothing, for tests.
    pub fn silent() -> Progress {
        Progress {
            shown: Shown::Nothing,
        }
    }

    /// Prints one line.
    pub fn say(&self, text: &str) {
        if self.shown != Shown::Nothing {
            // A closed terminal must not stop the benchmark.
            let _ = writeln!(std::io::stderr(), "{text}");
        }
    }

    /// Runs a set-up under the label `what`.
    pub(crate) fn prepare<T>(
        &self,
        what: &str,
        work: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.during(what, work, |_| "ready".to_owned())
    }

    /// Runs `work` under the label `what`, then prints the summary that `outcome` returns.
    pub(crate) fn during<T>(
        &self,
        what: &str,
        work: impl FnOnce() -> anyhow::Result<T>,
        outcome: impl FnOnce(&T) -> String,
    ) -> anyhow::Result<T> {
        let started = Instant::now();
        let result = match self.shown {
            Shown::Ticking => with_ticker(what, work),
            Shown::Lines | Shown::Nothing => work(),
        };

        let seconds = started.elapsed().as_secs_f64();
        match &result {
            Ok(done) => self.say(&format!("  {what:<44} {seconds:5.1} s  {}", outcome(done))),
            Err(_) => self.say(&format!("  {what:<44} {seconds:5.1} s  failed")),
        }
        result
    }
}

/// Runs `work`, while another thread counts the seconds on the terminal.
fn with_ticker<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let started = Instant::now();

    std::thread::scope(|scope| {
        // Dropping the sender after the work ends the thread.
        let (_sender, receiver) = channel::<()>();

        scope.spawn(move || {
            while receiver.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                let seconds = started.elapsed().as_secs_f64();
                let _ = write!(std::io::stderr(), "\r  {what:<44} {seconds:5.1} s ");
            }
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        });
        work()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_done_once_and_its_failure_passed_on() {
        let progress = Progress::silent();
        let done = progress.during("x", || Ok(7), |seven| seven.to_string());
        assert_eq!(done.unwrap(), 7);
        let failed = progress.during("x", || anyhow::bail!("no"), |(): &()| String::new());
        assert!(failed.is_err());
    }
}
