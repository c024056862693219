//! Runs child processes: prints each command first, and reports a failure in one line.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{env, panic, thread};

use anyhow::{Context, bail};

/// Runs `command` with this process's output, after printing it. Fails unless it succeeds.
pub(crate) fn run(command: &mut Command) -> anyhow::Result<()> {
    let shown = show(command);
    println!("$ {shown}");
    let status = command
        .stdin(Stdio::null())
        .status()
        .with_context(|| format!("cannot start `{shown}`"))?;
    if !status.success() {
        bail!("`{shown}` failed: {status}");
    }
    Ok(())
}

/// Like [`run`], but appends the output to `log`. An error quotes the end of it.
pub(crate) fn run_logged(command: &mut Command, log: &Path) -> anyhow::Result<()> {
    const QUOTED_LINES: usize = 15;

    if let Some(directory) = log.parent() {
        fs::create_dir_all(directory)?;
    }
    let file = File::options().create(true).append(true).open(log);
    let file = file.with_context(|| format!("cannot open {}", log.display()))?;

    let shown = show(command);
    println!("$ {shown} >> {}", log.display());
    let status = command
        .stdin(Stdio::null())
        .stdout(file.try_clone()?)
        .stderr(file)
        .status()
        .with_context(|| format!("cannot start `{shown}`"))?;
    if status.success() {
        return Ok(());
    }

    let output = fs::read(log)?;
    let output = String::from_utf8_lossy(&output);
    let lines = Vec::from_iter(output.lines());
    let end = lines[lines.len().saturating_sub(QUOTED_LINES)..].join("\n");
    bail!(
        "`{shown}` failed: {status}. {} ends with:\n{end}",
        log.display()
    )
}

/// Returns the standard output of `command`, or `None` if it cannot be started or fails. For
/// probes, where a failure and a missing program mean the same.
pub(crate) fn ask(command: &mut Command) -> Option<String> {
    let output = command
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output()
        .ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns the standard output of `command`. Fails unless it succeeds.
pub(crate) fn read(command: &mut Command) -> anyhow::Result<Vec<u8>> {
    let shown = show(command);
    let output = command
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot start `{shown}`"))?;
    if !output.status.success() {
        bail!("`{shown}` failed: {}", output.status);
    }
    Ok(output.stdout)
}

/// Returns the path of a program on the `PATH`.
pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH")?;

    env::split_paths(&path)
        .map(|directory| directory.join(name))
        .find(|program| program.is_file())
}

/// Formats `command` as a user would type it.
pub(crate) fn show(command: &Command) -> String {
    let program = Path::new(command.get_program())
        .file_name()
        .unwrap_or(command.get_program())
        .to_string_lossy()
        .into_owned();
    let mut shown = program;
    for argument in command.get_args() {
        shown.push(' ');
        shown.push_str(&argument.to_string_lossy());
    }
    shown
}

/// Returns the number of cores that this process may use.
pub(crate) fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// Calls `work` for each of `items` on `threads` threads, at least one. The calls start in the
/// order of `items`, and the results are in that order.
pub(crate) fn in_parallel<T, R>(
    items: &[T],
    threads: usize,
    work: impl Fn(&T) -> R + Sync,
) -> Vec<R>
where
    T: Sync,
    R: Send,
{
    let next = AtomicUsize::new(0);
    let worker = || {
        let indexes = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let results = indexes.map_while(|index| Some((index, work(items.get(index)?))));
        results.collect::<Vec<_>>()
    };
    let mut results: Vec<_> = thread::scope(|scope| {
        let workers: Vec<_> = (0..threads.max(1)).map(|_| scope.spawn(worker)).collect();
        let joined = workers.into_iter().map(|worker| worker.join());
        joined
            .flat_map(|results| results.unwrap_or_else(|panic| panic::resume_unwind(panic)))
            .collect()
    });
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn logged_output_is_appended_and_quoted_after_a_failure() {
        let log = env::temp_dir().join(format!("xtask-setup-{}", std::process::id()));
        let shell = |script| run_logged(Command::new("sh").args(["-c", script]), &log);

        shell("echo fetched").unwrap();
        let error = shell("echo no such package >&2; exit 1").unwrap_err();
        assert!(
            error.to_string().ends_with(":\nfetched\nno such package"),
            "{error}"
        );

        fs::remove_file(log).unwrap();
    }

    #[test]
    fn parallel_work_overlaps_and_keeps_its_order() {
        let both = Barrier::new(2);
        let doubled = in_parallel(&[1, 2, 3, 4], 2, |item| {
            both.wait();
            item * 2
        });
        assert_eq!(doubled, [2, 4, 6, 8]);
        assert_eq!(in_parallel(&[1], 0, |item| *item), [1]);
    }
}
