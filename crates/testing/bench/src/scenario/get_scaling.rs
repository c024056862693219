//! Whether cached gets scale with the threads of a process. Two processes share no memory, so they
//! show what the machine allows.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;

use super::line::{Line, Target};
use crate::lab::Lab;
use crate::sequential::Estimate;

const SCENARIO: &str = "get-scaling";
const SPEEDUP_MIN: f64 = 1.8;

/// A process that runs [`serve_cached_gets`](crate::serve_cached_gets).
struct Reader(Child);

impl Reader {
    fn spawn() -> anyhow::Result<Reader> {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .arg("cached-gets")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());

        Ok(Reader(command.spawn()?))
    }

    fn begin(&mut self, threads: usize, window: Duration) -> anyhow::Result<()> {
        let input = self.0.stdin.as_mut().context("the input is closed")?;

        Ok(writeln!(input, "{threads} {}", window.as_millis())?)
    }

    fn gets_per_second(&mut self) -> anyhow::Result<f64> {
        let output = self.0.stdout.as_mut().context("the output is closed")?;

        let mut line = String::new();
        BufReader::new(output).read_line(&mut line)?;
        line.trim().parse().context("the reader has failed")
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        // This closes its input, at which it ends.
        let _ = self.0.wait();
    }
}

/// Returns the gets per second of all `readers` together.
fn run(readers: &mut [Reader], threads: usize, window: Duration) -> anyhow::Result<f64> {
    for reader in &mut *readers {
        reader.begin(threads, window)?;
    }

    readers.iter_mut().map(Reader::gets_per_second).sum()
}

pub(super) fn get_scaling(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let window = lab.settings.round_timing(1).window / 2;

    let mut readers = [Reader::spawn()?, Reader::spawn()?];
    run(&mut readers, 1, window)?;

    let mut alone = Vec::new();
    let mut of_threads = Vec::new();
    let mut of_processes = Vec::new();
    for _ in 0..lab.settings.rounds_max() {
        let two_threads = run(&mut readers[..1], 2, window)?;
        let one_thread = run(&mut readers[..1], 1, window)?;
        let two_processes = run(&mut readers, 1, window)?;

        alone.push(one_thread);
        of_threads.push(two_threads / one_thread);
        of_processes.push(two_processes / one_thread);
        readers.reverse();
    }

    let of_processes = Estimate::of(&of_processes);
    let goal = Target::AtLeast(SPEEDUP_MIN.min(of_processes.value));

    Ok(vec![
        Line::new(SCENARIO, "cached gets of two threads ÷ one")
            .target(goal)
            .judged_by(Estimate::of(&of_threads)),
        Line::new(SCENARIO, "cached gets of two processes ÷ one").estimate(of_processes, ""),
        Line::new(SCENARIO, "cached gets of one thread").estimate(Estimate::of(&alone), "/s"),
    ])
}
