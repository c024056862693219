//! Reports that a test cannot run on this machine.
//!
//! libtest has no result for that, and counts a test that returns early as passed. So such a test
//! writes a line, from which `cargo xtask test` counts it as skipped:
//!
//! ```text
//! SKIPPED backup::to_s3: needs MINIO: set it to the path of the program
//! ```

use std::io::Write as _;
use std::path::PathBuf;

/// What a test needs and this machine lacks.
#[derive(Clone, Copy, Debug)]
pub enum Missing<'a> {
    /// The path of an outside program, in this environment variable.
    Variable(&'a str),
    /// This program, on the `PATH`.
    Program(&'a str),
    /// The Go toolchain or the modules of the Go client. Holds the error.
    Go(&'a str),
    /// The permission to mount a file system.
    Mount,
    /// The fail points of another crate.
    FailPoints,
}

/// Reports the calling test as skipped. The test then returns, or continues with the part that it
/// can run.
pub fn skip(missing: Missing<'_>) {
    let (name, advice) = match missing {
        Missing::Variable(variable) => (variable, "set it to the path of the program"),
        Missing::Program(program) => (program, "install the program"),
        Missing::Go(error) => ("go", error.lines().next().unwrap_or_default()),
        Missing::Mount => ("mount", "run as root, with mkfs.ext4 and a loop device"),
        Missing::FailPoints => ("failpoints", "run it with `cargo xtask test`"),
    };

    // libtest names each thread after its test.
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");

    // libtest captures only the print macros. It may have begun a line, and one write keeps this
    // line whole beside those of other threads.
    let line = format!("\nSKIPPED {test}: needs {name}: {advice}\n");
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}

/// Returns the path in an environment variable, or reports the calling test as skipped.
#[must_use]
pub fn program(variable: &str) -> Option<PathBuf> {
    let path = std::env::var_os(variable).filter(|path| !path.is_empty());
    if path.is_none() {
        skip(Missing::Variable(variable));
    }

    path.map(PathBuf::from)
}

/// Returns whether all `programs` are on the `PATH`, or reports the calling test as skipped.
#[must_use]
pub fn has_programs(programs: &[&str]) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = |program: &str| {
        let mut directories = std::env::split_paths(&path);
        directories.any(|directory| directory.join(program).is_file())
    };

    let missing = programs.iter().find(|program| !is_installed(program));
    if let Some(program) = missing {
        skip(Missing::Program(program));
    }
    missing.is_none()
}
