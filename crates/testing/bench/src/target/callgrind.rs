//! A server under Valgrind's callgrind, which counts its instructions and calls.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use tempfile::TempDir;
use test_cluster::TikvServer;

use super::tikv::Tikv;
use crate::lab::Lab;
use crate::load::program;

/// Valgrind's options must precede the server's path, and the server's flags follow it.
const LAUNCHER: &str = r#"exec valgrind --tool=callgrind --quiet --compress-strings=no \
    --callgrind-out-file="$DUMP" "$SERVER" "$@""#;

/// The entry points of jemalloc that return new memory, for Rust, C and C++.
const ALLOCATORS: [&str; 7] = [
    "malloc",
    "calloc",
    "realloc",
    "mallocx",
    "rallocx",
    "posix_memalign",
    "aligned_alloc",
];

const CLOCKS: [&str; 3] = ["clock_gettime", "gettimeofday", "time"];

/// What all threads of a server have done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Executed {
    /// In user space.
    pub(crate) instructions: u64,
    pub(crate) clock_reads: u64,
    pub(crate) allocations: u64,
}

/// The counters of a running server.
pub(crate) struct Callgrind {
    pid: u32,
    dumps: TempDir,
}

impl Callgrind {
    pub(crate) fn is_installed() -> bool {
        let version = Command::new("valgrind").arg("--version").output();
        version.is_ok_and(|output| output.status.success())
    }

    /// Starts `program` as a standalone server with a few keys.
    pub(crate) fn start(lab: &Lab, program: &Path) -> anyhow::Result<(Callgrind, Tikv)> {
        let dumps = TempDir::with_prefix("bench-callgrind-")?;
        let script = dumps.path().join("launcher");
        fs::write(&script, LAUNCHER)?;

        let script = script.to_str().context("the temporary path is not UTF-8")?;
        let variables = vec![
            ("SERVER", program.into()),
            ("DUMP", dumps.path().join("dump").into()),
        ];
        let builder = TikvServer::builder()
            .program(PathBuf::from("sh"), script)
            .environment(variables);
        let tikv = Tikv::start_with_few_keys(lab, builder)?;

        let pid = tikv.pid();
        Ok((Callgrind { pid, dumps }, tikv))
    }

    /// Returns the result of `work`, and what the server has executed meanwhile.
    pub(crate) fn count<T>(
        &self,
        work: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<(T, Executed)> {
        self.command("zero")?;
        let result = work()?;
        self.command("dump")?;

        // Dumps are numbered. The file without a number stays empty until the server exits.
        for entry in fs::read_dir(self.dumps.path())? {
            let path = entry?.path();

            if path.extension().is_some() {
                let executed = parse(&fs::read_to_string(&path)?)?;
                fs::remove_file(path)?;
                return Ok((result, executed));
            }
        }
        anyhow::bail!("callgrind has written no dump")
    }

    fn command(&self, command: &str) -> anyhow::Result<()> {
        let mut vgdb = Command::new("vgdb");
        vgdb.arg(format!("--pid={}", self.pid)).arg(command);

        program::run(&mut vgdb, |_| Ok(()))
    }
}

fn parse(dump: &str) -> anyhow::Result<Executed> {
    let total = dump.lines().find_map(|line| line.strip_prefix("totals:"));
    let instructions = total.context("callgrind's dump has no total")?;

    Ok(Executed {
        instructions: instructions.trim().parse()?,
        clock_reads: calls_of(dump, &CLOCKS)?,
        allocations: calls_of(dump, &ALLOCATORS)?,
    })
}

/// Each call site has a line `cfn=NAME`, followed by `calls=COUNT POSITION`.
fn calls_of(dump: &str, functions: &[&str]) -> anyhow::Result<u64> {
    let mut sum = 0;
    let mut callee = "";

    for line in dump.lines() {
        if let Some(symbol) = line.strip_prefix("cfn=") {
            // A symbol may have a version, as in `clock_gettime@@GLIBC_2.17`.
            callee = symbol.split('@').next().unwrap_or_default();
        } else if let Some(calls) = line.strip_prefix("calls=")
            && functions.contains(&callee)
        {
            let count = calls.split_whitespace().next().unwrap_or_default();
            sum += count.parse::<u64>()?;
        }
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_counted_by_their_callee() {
        let dump = "events: Ir\n\
                    fn=get\ncfn=malloc\ncalls=30 0\n0 900\ncfn=free\ncalls=30 0\n0 600\n\
                    fn=put\ncfn=realloc\ncalls=4 0\n0 200\n\
                    cfn=clock_gettime@@GLIBC_2.17\ncalls=7 0\n0 70\n\
                    totals: 5000\n";

        let expected = Executed {
            instructions: 5000,
            clock_reads: 7,
            allocations: 34,
        };
        assert_eq!(parse(dump).unwrap(), expected);
    }

    #[test]
    fn incomplete_dump_has_no_result() {
        assert!(parse("events: Ir\nfn=get\n").is_err());
    }
}
