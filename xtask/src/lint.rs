//! `cargo xtask lint`: formatting, scripts in other languages, clippy, rustdoc, dependencies.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::compile;
use crate::process::{ask, find_program, run};
use crate::setup::Machine;

/// The version of cargo-deny that CI compiles.
const CARGO_DENY: &str = "0.22.3";

/// The package that saves CI that build, on a machine with `micromamba`.
pub(crate) const CARGO_DENY_PACKAGE: &str = "cargo-deny=0.19.0";

/// The binaries without a library of the same name, whose pages theirs would overwrite.
const DOCUMENTED_BINARIES: [&str; 4] = ["tikv-server", "pd-server", "tikv-ctl", "xtask"];

/// Their types are JSDoc comments.
const JAVASCRIPT: &[&str] = &[
    "crates/pd/pd/dashboard/app.js",
    "crates/pd/pd/dashboard/elements.js",
    "crates/pd/pd/dashboard/format.js",
    "crates/pd/pd/dashboard/plots.js",
    "crates/pd/pd/dashboard/types.js",
    "crates/pd/pd/dashboard/view.js",
    "crates/node/http_api/examples/tour.mjs",
];

const PYTHON: &[&str] = &[
    "crates/node/http_api/examples/recipes/cache.py",
    "crates/node/http_api/examples/recipes/counter.py",
    "crates/node/http_api/examples/recipes/election.py",
    "crates/node/http_api/examples/recipes/lock.py",
    "crates/node/http_api/examples/recipes/store.py",
    "crates/node/http_api/examples/recipes/work_queue.py",
    "crates/node/http_api/examples/tour.py",
    "scripts/deploy/check",
];

/// Where the program of a check comes from.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    Npm,
    PyPi,
    CondaForge,
}

/// A check of the scripts in one language.
pub(crate) struct ScriptCheck {
    pub(crate) program: &'static str,
    pub(crate) source: Source,
    /// The package of the program. A newer version may find more, so it is fixed.
    pub(crate) package: &'static str,
    flags: &'static str,
    paths: &'static [&'static str],
}

pub(crate) const SCRIPT_CHECKS: [ScriptCheck; 5] = [
    ScriptCheck {
        program: "actionlint",
        source: Source::CondaForge,
        package: "actionlint=1.7.12",
        flags: "-no-color",
        paths: &[".github/workflows/ci.yml"],
    },
    ScriptCheck {
        program: "tsc",
        source: Source::Npm,
        package: "typescript@7.1.2",
        flags: "--allowJs --checkJs --strict --noEmit --noUncheckedIndexedAccess \
                --noImplicitReturns --noUnusedLocals --noUnusedParameters --target es2025 \
                --module es2022 --lib es2025,dom --moduleDetection force",
        paths: JAVASCRIPT,
    },
    ScriptCheck {
        program: "oxlint",
        source: Source::Npm,
        package: "oxlint@1.101.0",
        flags: "--deny-warnings --deny suspicious",
        paths: JAVASCRIPT,
    },
    ScriptCheck {
        program: "ruff",
        source: Source::PyPi,
        package: "ruff==0.17.8",
        flags: "check --no-cache --isolated --target-version py315 --line-length 100 \
                --select E,F,I,B,UP",
        paths: PYTHON,
    },
    ScriptCheck {
        program: "mypy",
        source: Source::PyPi,
        package: "mypy==2.5.0",
        flags: "--strict --python-version 3.15 --cache-dir /dev/null",
        paths: PYTHON,
    },
];

impl ScriptCheck {
    /// Returns the directory into which CI installs the package. Its name has the version, so that
    /// CI installs a newer one instead of finding the old one.
    pub(crate) fn prefix(&self, machine: &Machine) -> PathBuf {
        let name = self.package.replace(['=', '@'], "-");

        machine.tools_directory().join(name)
    }

    /// Returns the program that CI has installed, or else the user's.
    pub(crate) fn find(&self, machine: &Machine) -> Option<PathBuf> {
        let installed = self.prefix(machine).join("bin").join(self.program);

        match installed.is_file() {
            true => Some(installed),
            false => find_program(self.program),
        }
    }
}

/// What to do on a machine without cargo-deny.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Deny {
    /// Skip the check, and print that.
    IfInstalled,
    /// Compile it from crates.io, once per machine.
    Install,
}

/// Checks formatting, the scripts, clippy over every target, rustdoc, and then the dependencies.
pub(crate) fn lint(machine: &Machine, deny: Deny) -> anyhow::Result<()> {
    run(machine.cargo().args(["fmt", "--all", "--check"]))?;
    check_scripts(machine)?;
    run(compile::workspace(machine, "clippy").args(["--all-targets", "--", "--deny", "warnings"]))?;
    // With the examples, the dependencies are those that clippy has just checked.
    run(compile::workspace(machine, "doc")
        .args(["--no-deps", "--keep-going", "--lib", "--examples"])
        .args(DOCUMENTED_BINARIES.map(|name| format!("--bin={name}")))
        .env("RUSTDOCFLAGS", "--deny warnings"))?;
    match (find_deny(machine), deny) {
        (Some(program), _) => check_dependencies(machine, &program),
        (None, Deny::Install) => {
            check_dependencies(machine, &machine.tool("cargo-deny", CARGO_DENY)?)
        }
        (None, Deny::IfInstalled) => {
            println!(
                "lint: cargo-deny is not installed, so the DEPENDENCIES WERE NOT CHECKED; \
                 run `cargo install --locked cargo-deny@{CARGO_DENY}`"
            );
            Ok(())
        }
    }
}

/// Type-checks and lints the scripts. A check whose program is missing is skipped.
fn check_scripts(machine: &Machine) -> anyhow::Result<()> {
    for check in SCRIPT_CHECKS {
        let Some(program) = check.find(machine) else {
            let installer = match check.source {
                Source::Npm => "npm install --global",
                Source::PyPi => "pipx install",
                Source::CondaForge => "micromamba install --channel conda-forge",
            };
            println!(
                "lint: SKIPPED {}, because it is not installed; run `{installer} {}`",
                check.program, check.package
            );
            continue;
        };

        run(Command::new(program)
            .current_dir(machine.repo().root())
            .args(check.flags.split_whitespace())
            .args(check.paths))?;
    }
    Ok(())
}

/// Checks sources, licences and bans, and advisories if their database can be fetched.
fn check_dependencies(machine: &Machine, program: &Path) -> anyhow::Result<()> {
    let deny = || {
        let mut command = Command::new(program);
        command.current_dir(machine.repo().root());
        command
    };
    run(deny().args(["--locked", "check", "bans", "licenses", "sources"]))?;
    // The database is a git repository on github.com. A skipped check must be visible.
    let fetched = ask(deny().args(["fetch", "db"])).is_some();
    if fetched {
        return run(deny().args(["--locked", "check", "--disable-fetch", "advisories"]));
    }
    println!(
        "lint: failed to fetch the advisory database from github.com, \
         so ADVISORIES WERE NOT CHECKED"
    );
    Ok(())
}

/// Returns the directory into which CI installs [`CARGO_DENY_PACKAGE`].
pub(crate) fn deny_prefix(machine: &Machine) -> PathBuf {
    machine.tools_directory().join("cargo-deny")
}

pub(crate) fn find_deny(machine: &Machine) -> Option<PathBuf> {
    let compiled = machine.tools_directory().join("bin/cargo-deny");
    let packaged = deny_prefix(machine).join("bin/cargo-deny");

    [compiled, packaged, PathBuf::from("cargo-deny")]
        .into_iter()
        .find(|program| ask(Command::new(program).arg("--version")).is_some())
}
