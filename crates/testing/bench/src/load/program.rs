//! Runs another program, such as a published load generator, and reads the figures that it prints.

use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};

/// The share of operations that may fail. Transactions of a load conflict now and then.
const FAILED_SHARE_MAX: f64 = 0.05;

/// What a load generator has reported for a fixed amount of work.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Completed {
    /// The operations that have succeeded.
    pub(crate) ops: u64,
    pub(crate) p99_us: f64,
}

impl Completed {
    /// Fails unless nearly all of the `requested` operations have succeeded. The generators exit
    /// with 0 even if none has.
    pub(super) fn of(requested: u64, succeeded: u64, p99_us: f64) -> anyhow::Result<Completed> {
        ensure!(
            succeeded as f64 >= requested as f64 * (1.0 - FAILED_SHARE_MAX),
            "only {succeeded} of {requested} operations have succeeded"
        );

        Ok(Completed {
            ops: succeeded,
            p99_us,
        })
    }
}

/// Runs a program to its end, and parses its standard output.
pub(crate) fn run<T>(
    command: &mut Command,
    parse: impl FnOnce(&str) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let name = command.get_program().display().to_string();
    let output = command.stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("failed to start {name}"))?;

    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let printed = || format!("{name} ended with {}:\n{stdout}{stderr}", output.status);

    ensure!(output.status.success(), printed());
    parse(&stdout).with_context(printed)
}

/// Returns the number after the first `label` in `text`, such as 40 for `Count:` in `Count: 40,`.
pub(super) fn number_after<T: std::str::FromStr>(text: &str, label: &str) -> anyhow::Result<T> {
    let missing = || format!("there is no number after `{label}`");

    let (_, rest) = text.split_once(label).with_context(missing)?;
    let word = rest.split_whitespace().next().with_context(missing)?;
    word.trim_end_matches(',')
        .parse()
        .ok()
        .with_context(missing)
}
