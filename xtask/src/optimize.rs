//! `cargo xtask optimize`: builds the fastest `tikv-server`, with LTO and profile-guided
//! optimisation (PGO).
//!
//! 1. A first build counts how often each branch is taken.
//! 2. Some scenarios of `bench` run on it.
//! 3. A second build lays out and inlines the code by those counts.
//!
//! Both builds must select the same packages and the same cargo profile, or their symbols differ
//! and the compiler silently ignores the counts. C and C++ libraries are not optimised this way.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use crate::compile::{self, Profile};
use crate::process::{ask, run};
use crate::setup::Machine;

const SERVER: &str = "tikv-server";
/// The cargo profile of both builds.
const PROFILE: &str = "optimized";
/// A mapped file cannot hold the targets of indirect calls, and would be rejected as truncated.
const NO_VALUE_PROFILE: &str = "-Cllvm-args=-disable-vp";

/// The scenarios that stand for a user's requests. None of them needs another program.
const TRAINING: [&str; 11] = [
    "batch-kv-get",
    "batch-raw-get",
    "kv-scan",
    "coprocessor",
    "tso",
    "txn",
    "one-phase",
    "pessimistic-lock",
    "bulk-load",
    "replica-reads",
    "rolling-restart",
];

/// Builds the server, and prints its path.
pub(crate) fn optimize(machine: &Machine) -> anyhow::Result<()> {
    let server = build_server(machine)?;

    println!("optimize: the server is {}", server.display());
    Ok(())
}

/// Builds the server, and `others` in release mode. Returns a directory with all of them.
pub(crate) fn build_programs(machine: &Machine, others: &[&str]) -> anyhow::Result<PathBuf> {
    let mut build = cargo_for_this_commit(machine);
    build.args(["build", "--release"]);
    for program in others {
        build.args(["--package", program]);
    }
    run(&mut build)?;

    let release = Profile::Release.directory(machine.repo());
    let directory = build_server(machine)?.with_file_name("");

    for program in others {
        fs::copy(release.join(program), directory.join(program))
            .with_context(|| format!("copy {program} to {}", directory.display()))?;
    }
    Ok(directory)
}

/// Returns a cargo command whose programs name their commit, as in `v0.1.4+6220f5a5`.
fn cargo_for_this_commit(machine: &Machine) -> Command {
    const VARIABLE: &str = "TIKV_BUILD_GIT_HASH";

    let describe = ["describe", "--always", "--dirty", "--exclude=*"];
    let commit = ask(machine.repo().git().args(describe));

    let mut command = compile::cargo(machine);
    if let Some(commit) = commit
        && std::env::var_os(VARIABLE).is_none()
    {
        command.env(VARIABLE, format!("v{}+{commit}", env!("CARGO_PKG_VERSION")));
    }
    command
}

/// Builds the server, and returns its path.
fn build_server(machine: &Machine) -> anyhow::Result<PathBuf> {
    let toolchain = Toolchain::find_or_install(machine)?;

    // Counts of other sources would not match.
    let counts = machine.target_directory().join("optimize-counts");
    let _ = fs::remove_dir_all(&counts);
    fs::create_dir_all(&counts).with_context(|| format!("create {}", counts.display()))?;

    println!("optimize: step 1 of 3, a build that counts its branches");
    let counting_flags = [
        "-Cprofile-generate",
        // The server never runs exit handlers, so the counters must live in a mapped file.
        "-Cllvm-args=-runtime-counter-relocation",
        NO_VALUE_PROFILE,
    ];
    let counting_server = compile_with(machine, &toolchain, &counting_flags)?;

    println!("optimize: step 2 of 3, training loads; their results are meaningless");
    train(machine, &counting_server, &counts)?;
    let profile = merge(&toolchain, &counts)?;

    println!("optimize: step 3 of 3, the optimised build");
    let profile_flag = format!("-Cprofile-use={}", profile.display());
    compile_with(machine, &toolchain, &[&profile_flag, NO_VALUE_PROFILE])
}

struct Toolchain {
    host: String,
    llvm_profdata: PathBuf,
}

impl Toolchain {
    /// Installs the tool that merges counts, if it is missing. It must match the compiler's LLVM.
    fn find_or_install(machine: &Machine) -> anyhow::Result<Toolchain> {
        let in_repo = |program: &str| {
            let mut command = Command::new(program);
            command.current_dir(machine.repo().root());
            command
        };
        let ask_rustc = |what| {
            let response = ask(in_repo("rustc").args(["--print", what]));
            response.with_context(|| format!("rustc does not print its {what}"))
        };

        let host = ask_rustc("host-tuple")?;
        let libraries = PathBuf::from(ask_rustc("target-libdir")?);
        let llvm_profdata = libraries.with_file_name("bin").join("llvm-profdata");

        if !llvm_profdata.exists() {
            run(in_repo("rustup").args(["component", "add", "llvm-tools"]))?;
        }
        Ok(Toolchain {
            host,
            llvm_profdata,
        })
    }
}

fn compile_with(
    machine: &Machine,
    toolchain: &Toolchain,
    flags: &[&str],
) -> anyhow::Result<PathBuf> {
    /// Separates flags that may contain spaces.
    const UNIT_SEPARATOR: &str = "\x1f";

    let mut build = cargo_for_this_commit(machine);
    build.args(["rustc", "--profile", PROFILE]);
    build.args(["--package", SERVER, "--bin", SERVER]);

    // With an explicit target, the flags do not apply to build scripts and macros.
    build.args(["--target", &toolchain.host]);
    build.env("CARGO_ENCODED_RUSTFLAGS", flags.join(UNIT_SEPARATOR));

    // rustc omits this flag from a build that counts. RocksDB's C API would then need the parts of
    // RocksDB that `setup` does not compile.
    build.args(["--", "-Clink-arg=-Wl,--gc-sections"]);
    run(&mut build)?;

    let output = machine.target_directory().join(&toolchain.host);
    Ok(output.join(PROFILE).join(SERVER))
}

fn train(machine: &Machine, server: &Path, counts: &Path) -> anyhow::Result<()> {
    // A slow client sends few requests in a message, as real clients do.
    let programs = compile::programs(machine, Profile::Dev, &["bench"])?;
    let data = counts.join("data");
    fs::create_dir_all(&data).with_context(|| format!("create {}", data.display()))?;

    let mut bench = Command::new(programs.join("bench"));
    bench.args(["--mode", "quick", "--out"]).arg(&data);
    for scenario in TRAINING {
        bench.args(["--only", scenario]);
    }

    bench.env("TMPDIR", &data);
    bench.env("TIKV_TEST_BINARIES", server.with_file_name(""));
    // One file for each process, updated continuously.
    bench.env("LLVM_PROFILE_FILE", counts.join("%p%c.profraw"));
    run(&mut bench)
}

/// Merges the counts of all processes into one profile.
fn merge(toolchain: &Toolchain, counts: &Path) -> anyhow::Result<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(counts)? {
        files.push(entry?.path());
    }
    files.retain(|file| file.extension() == Some("profraw".as_ref()));
    ensure!(!files.is_empty(), "the training has left no counts");

    // The compiler would optimise a function with zero counts for size. A sparse profile omits
    // it, so that what the training does not reach, such as most SQL functions, stays as fast.
    let profile = counts.join("server.profdata");
    let mut merge = Command::new(&toolchain.llvm_profdata);
    merge.args(["merge", "--sparse", "--output"]).arg(&profile);
    run(merge.args(files))?;

    Ok(profile)
}
