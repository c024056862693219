//! Counts the system calls of a running server with `perf`. That needs the right to trace.

use std::fs;
use std::io::{Read as _, Write as _};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};

const EVENT: &str = "raw_syscalls:sys_enter";

pub(crate) fn can_count_system_calls() -> bool {
    let mut perf = Command::new("perf");
    perf.args(["stat", "--event", EVENT, "true"]);

    perf.output().is_ok_and(|output| output.status.success())
}

/// Returns the result of `work`, and the system calls of all threads of `pid` meanwhile.
pub(crate) fn count_system_calls<T>(
    pid: u32,
    work: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<(T, u64)> {
    let report = tempfile::NamedTempFile::with_prefix("bench-perf-")?;

    // perf counts for as long as its command runs, which is until its input ends.
    let mut perf = Command::new("perf");
    perf.args(["stat", "--field-separator", ",", "--event", EVENT]);
    perf.args(["--pid", &pid.to_string()]);
    perf.arg("--output").arg(report.path()).arg("cat");
    perf.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut perf = perf.spawn().context("run perf")?;

    // The echo shows that the counting has begun.
    let input = perf.stdin.as_mut().context("perf has no input")?;
    input.write_all(b"\n")?;
    let output = perf.stdout.as_mut().context("perf has no output")?;
    output.read_exact(&mut [0])?;

    let result = work();
    ensure!(perf.wait()?.success(), "perf has failed");

    Ok((result?, parse(&fs::read_to_string(report.path())?)?))
}

fn parse(report: &str) -> anyhow::Result<u64> {
    let line = report.lines().find(|line| line.contains(EVENT));
    let count = line.and_then(|line| line.split(',').next()?.parse().ok());

    count.with_context(|| format!("perf has printed no count: {report}"))
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn count_is_the_first_field_of_its_line() {
        let counted = "# started on Monday\n\n1890,,raw_syscalls:sys_enter,290379,100.00,,\n";
        assert_eq!(parse(counted).unwrap(), 1890);

        assert!(parse("<not counted>,,raw_syscalls:sys_enter,0,100.00,,\n").is_err());
    }
}
