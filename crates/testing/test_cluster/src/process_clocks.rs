//! Shifts the clocks of a server through a preloaded library. The machine's clocks never change.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tempfile::TempDir;
use tokio::time::Instant;

const SOURCE: &str = "clocks.c";
const LIBRARY: &str = "clocks.so";
const SHIFTS: &str = "shifts";

/// The layout of the library's `struct shifts`.
const SHIFTS_BYTES: usize = 16;
const SUSPENDED_NANOS_OFFSET: u64 = 0;
const WALL_SECONDS_OFFSET: u64 = 8;

/// Threads may run for this long after SIGSTOP was sent. The clock must not go back for them.
const STOP_DELAY_MAX: Duration = Duration::from_millis(100);

/// The clocks of the processes that start with [`ProcessClocks::environment`].
#[derive(Debug)]
pub struct ProcessClocks {
    home: TempDir,
    shifts: fs::File,
    /// The sum of all suspends that have ended.
    suspended: Duration,
    suspended_since: Option<Instant>,
}

impl ProcessClocks {
    /// Compiles the library. The clocks are right at first.
    pub fn new() -> anyhow::Result<ProcessClocks> {
        let home = TempDir::with_prefix("tikv-clocks-")?;
        fs::write(home.path().join(SOURCE), include_str!("process_clocks.c"))?;

        let mut compiler = Command::new("cc");
        compiler.args(["-O1", "-std=gnu23", "-shared", "-fPIC", "-Wall", "-Wextra"]);
        compiler.args(["-o", LIBRARY, SOURCE]).current_dir(&home);
        let output = compiler.output().context("failed to start cc")?;
        let printed = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "failed to compile: {printed}");

        let shifts = fs::File::create(home.path().join(SHIFTS))?;
        shifts.write_all_at(&[0; SHIFTS_BYTES], 0)?;

        Ok(ProcessClocks {
            home,
            shifts,
            suspended: Duration::ZERO,
            suspended_since: None,
        })
    }

    /// Returns the variables that give a process these clocks, and preload `other_library` too.
    pub fn environment(&self, other_library: Option<&Path>) -> Vec<(&'static str, OsString)> {
        let mut libraries = OsString::from(self.home.path().join(LIBRARY));
        if let Some(library) = other_library {
            libraries.push(":");
            libraries.push(library);
        }

        vec![
            ("LD_PRELOAD", libraries),
            ("CLOCK_SHIFTS", self.home.path().join(SHIFTS).into()),
        ]
    }

    /// Stops the monotonic clocks. The process must have been paused.
    pub fn begin_suspend(&mut self) {
        self.suspended_since = Some(Instant::now() + STOP_DELAY_MAX);
    }

    /// Lets the monotonic clocks go on where they stopped. The process must still be paused.
    pub fn end_suspend(&mut self) -> anyhow::Result<()> {
        let since = self.suspended_since.take().context("no suspend began")?;
        self.suspended += Instant::now().saturating_duration_since(since);

        let nanos = i64::try_from(self.suspended.as_nanos())?;
        self.shifts
            .write_all_at(&nanos.to_ne_bytes(), SUSPENDED_NANOS_OFFSET)?;
        Ok(())
    }

    /// Sets the wall clock ahead of the machine's, or behind it if `seconds` is negative.
    pub fn set_wall_offset(&self, seconds: i8) -> anyhow::Result<()> {
        self.shifts
            .write_all_at(&seconds.to_ne_bytes(), WALL_SECONDS_OFFSET)?;
        Ok(())
    }
}
