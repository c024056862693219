//! Progress output for long operations: a single updated line on a
//! terminal, a periodic line elsewhere, and periodic documents with `--json`.

use std::io::{IsTerminal as _, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use runtime::{Instant, Runtime};
use serde_json::Value;
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::flags::Style;
use crate::{print, print_notice};

/// Interval between polls.
const PAUSE: Duration = Duration::from_millis(500);
/// Interval between progress lines when they are not overwritten.
const PRINT_INTERVAL: Duration = Duration::from_secs(5);
/// The exit code after Ctrl-C.
pub(crate) const INTERRUPTED: u8 = 130;

/// Paces the polling of a long operation, prints its progress and watches for Ctrl-C.
pub(crate) struct Progress {
    runtime: Runtime,
    began: Instant,
    printed: Option<Instant>,
    /// The remaining count at its last change, and the time of that change.
    changed: Option<(u64, Instant)>,
    json: bool,
    is_terminal: bool,
    stop: Arc<AtomicBool>,
}

impl Progress {
    /// Starts the progress display. From now on Ctrl-C stops only the display; a second one exits
    /// at once.
    pub(crate) fn begin(style: Style) -> anyhow::Result<Progress> {
        let stop = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM] {
            let at_once = stop.clone();
            signal_hook::flag::register_conditional_shutdown(signal, INTERRUPTED.into(), at_once)
                .and_then(|_| signal_hook::flag::register(signal, stop.clone()))
                .context("failed to install signal handlers")?;
        }
        let runtime = Runtime::system("ctl", 1).context("failed to start a thread")?;
        Ok(Progress {
            began: runtime.clock.now(),
            runtime,
            printed: None,
            changed: None,
            json: style.json,
            is_terminal: std::io::stderr().is_terminal(),
            stop,
        })
    }

    pub(crate) fn waited(&self) -> Duration {
        self.runtime.clock.now() - self.began
    }

    /// Returns how long the remaining count has been unchanged.
    pub(crate) fn stalled_for(&mut self, left: u64) -> Duration {
        let now = self.runtime.clock.now();
        match self.changed {
            Some((known, since)) if known == left => now - since,
            _ => {
                self.changed = Some((left, now));
                Duration::ZERO
            }
        }
    }

    /// Prints the progress: `line` as text, or `document` with `--json`.
    pub(crate) fn report(&mut self, line: &str, document: &Value) {
        let now = self.runtime.clock.now();
        let is_due = self
            .printed
            .is_none_or(|printed| now - printed >= PRINT_INTERVAL);
        let line = logger::printable(line);

        // A closed stderr is not worth failing for.
        if self.is_terminal && !self.json {
            let _ = write!(std::io::stderr(), "\r{line}\x1b[K");
        } else if is_due {
            self.printed = Some(now);
            match self.json {
                true => print(&document.to_string()),
                false => print_notice(&line),
            }
        }
    }

    /// Sleeps until the next poll. Returns false if the user has interrupted the command.
    pub(crate) async fn pause(&self) -> bool {
        self.runtime.timer.sleep(PAUSE).await;
        !self.is_interrupted()
    }

    pub(crate) fn is_interrupted(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Returns the flag that Ctrl-C sets, for other threads.
    pub(crate) fn interrupt_flag(&self) -> Arc<AtomicBool> {
        self.stop.clone()
    }

    /// Clears the progress line for the final message.
    pub(crate) fn end(self) {
        self.clear();
    }

    pub(crate) fn clear(&self) {
        if self.is_terminal && !self.json {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

/// Extrapolates the remaining time from the rate so far. Returns `None` before any progress.
pub(crate) fn time_left(total: u64, left: u64, waited: Duration) -> Option<Duration> {
    let done = total.checked_sub(left).filter(|done| *done > 0)?;
    let seconds = waited.as_secs_f64() * left as f64 / done as f64;
    // Whole seconds are precise enough, and the cap avoids an overflow.
    Some(Duration::from_secs(seconds.min(1e9) as u64))
}

/// Formats the remaining time as a suffix for the progress line.
pub(crate) fn time_left_words(left: Option<Duration>) -> String {
    left.map_or_else(String::new, |left| {
        let rounded = match left.as_secs() {
            seconds if seconds < 100 => left,
            seconds => Duration::from_secs(seconds.div_ceil(60) * 60),
        };
        format!(", about {} to go", humantime::format_duration(rounded))
    })
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case(10, 10, 5, ""; "no progress")]
    #[test_case(10, 12, 5, ""; "more than before")]
    #[test_case(10, 5, 30, ", about 30s to go"; "half of it")]
    #[test_case(100, 90, 60, ", about 9m to go"; "a tenth")]
    #[test_case(0, 0, 60, ""; "nothing to do")]
    #[test_case(1001, 1000, 61, ", about 16h 57m to go"; "long")]
    fn remaining_time_is_extrapolated_from_the_rate_so_far(
        total: u64,
        left: u64,
        waited: u64,
        words: &str,
    ) {
        let left = time_left(total, left, Duration::from_secs(waited));
        assert_eq!(time_left_words(left), words);
    }
}
