//! The optional programs that CI installs, and the skips that it expects.
//!
//! CI expects a skip only if this machine has no way to get what the test needs. So an installation
//! that fails, or a test that stops running for a new reason, fails the run.

use std::collections::BTreeSet;
use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::book;
use crate::lint::{self, SCRIPT_CHECKS, Source};
use crate::process::{self, ask};
use crate::setup::{self, Machine};
use crate::test::Selection;

/// The variables of programs that neither Debian nor conda-forge offers.
const NEVER_INSTALLED: [&str; 10] = [
    "BR",
    "GO_TPC",
    "GO_YCSB",
    "JAVA_CLIENT",
    "SCHEMATHESIS",
    "TICDC",
    "TIDB_SERVER",
    "TIKV_PD_SERVER",
    "TIKV_TEST_PD_CTL",
    "TIUP",
];

/// Programs from conda-forge: the variable for the path, the program, and its package.
const FROM_CONDA: [(&str, &str, &str); 2] = [
    ("MINIO", "minio", "minio-server"),
    ("PROMETHEUS", "prometheus", "prometheus"),
];

/// A program from Debian: the name under which a test needs it, the program, and its package.
type AptProgram = (&'static str, &'static str, &'static str);

const FROM_APT: &[AptProgram] = &[("curl", "curl", "curl"), ("openssl", "openssl", "openssl")];
const FROM_APT_FOR_FULL: &[AptProgram] = &[
    ("CHROMIUM", "chromium", "chromium"),
    ("dpkg-shlibdeps", "dpkg-shlibdeps", "dpkg-dev"),
];

/// What the tests get on this machine, and what they cannot get.
#[derive(Default)]
pub(crate) struct TestTools {
    /// The variables that name the installed programs.
    pub(crate) variables: Vec<(&'static str, PathBuf)>,
    /// The needs for which a test may be skipped.
    pub(crate) unavailable: BTreeSet<&'static str>,
}

/// Installs the outside programs of the end-to-end tests. A failure shows as an unexpected skip.
pub(crate) fn install_for_tests(machine: &Machine, selection: &Selection) -> TestTools {
    let mut tools = TestTools::default();
    tools.unavailable.extend(NEVER_INSTALLED);

    install_from_apt(machine, FROM_APT, &mut tools);
    if selection.full {
        install_from_apt(machine, FROM_APT_FOR_FULL, &mut tools);
        install_from_conda(machine, &mut tools);
    }
    if let Some(chromium) = process::find_program("chromium") {
        tools.variables.push(("CHROMIUM", chromium));
    }

    for program in ["go", "nginx", "node", "python3"] {
        if process::find_program(program).is_none() {
            tools.unavailable.insert(program);
        }
    }
    if !can_mount() {
        tools.unavailable.insert("mount");
    }

    // The user's own programs win.
    tools
        .variables
        .retain(|(variable, _)| env::var_os(variable).is_none());
    tools
}

/// The tests mount a tmpfs, and an ext4 image on a loop device.
fn can_mount() -> bool {
    ask(Command::new("unshare").args(["--mount", "true"])).is_some()
        && ask(Command::new("losetup").arg("--find")).is_some()
        && process::find_program("mkfs.ext4").is_some()
}

fn install_from_conda(machine: &Machine, tools: &mut TestTools) {
    for (variable, program, package) in FROM_CONDA {
        let prefix = machine.tools_directory().join(package);
        let path = prefix.join("bin").join(program);

        if !path.is_file() && env::var_os(variable).is_none() {
            if process::find_program("micromamba").is_none() {
                tools.unavailable.insert(variable);
                continue;
            }

            install(Source::CondaForge, package, &prefix);
        }

        if path.is_file() {
            tools.variables.push((variable, path));
        }
    }
}

fn install_from_apt(machine: &Machine, programs: &[AptProgram], tools: &mut TestTools) {
    let missing = programs.iter().copied().filter(|(need, program, _)| {
        env::var_os(need).is_none() && process::find_program(program).is_none()
    });
    let (needs, packages): (Vec<_>, Vec<_>) =
        missing.map(|(need, _, package)| (need, package)).unzip();

    if !setup::can_install() {
        tools.unavailable.extend(needs);
    } else if !packages.is_empty() {
        report(setup::install_packages(machine.repo(), &packages));
    }
}

/// Installs the programs of `lint` and `book`, as far as the machine has their installers.
pub(super) fn install_linters(machine: &Machine) {
    for check in SCRIPT_CHECKS {
        if check.find(machine).is_none() {
            install(check.source, check.package, &check.prefix(machine));
        }
    }

    if book::find_mdbook(machine).is_none() {
        let prefix = book::mdbook_prefix(machine);
        install(Source::CondaForge, book::MDBOOK_PACKAGE, &prefix);
    }

    if lint::find_deny(machine).is_none() {
        let prefix = lint::deny_prefix(machine);
        install(Source::CondaForge, lint::CARGO_DENY_PACKAGE, &prefix);
    }
}

/// Does nothing on a machine without the installer of `source`.
fn install(source: Source, package: &str, prefix: &Path) {
    let (installer, arguments) = match source {
        Source::Npm => ("npm", "install --silent --global --prefix"),
        Source::PyPi => ("python3", "-m venv"),
        Source::CondaForge => (
            "micromamba",
            "create --quiet --yes --channel conda-forge --prefix",
        ),
    };
    if process::find_program(installer).is_none() {
        return;
    }

    let mut install = Command::new(installer);
    install.args(arguments.split(' ')).arg(prefix);

    report(match source {
        Source::Npm | Source::CondaForge => process::run(install.arg(package)),
        Source::PyPi => process::run(&mut install).and_then(|()| pip_install(prefix, package)),
    });
}

fn pip_install(environment: &Path, package: &str) -> anyhow::Result<()> {
    let mut pip = Command::new(environment.join("bin/pip"));

    process::run(pip.args(["install", "--quiet", package]))
}

fn report(installation: anyhow::Result<()>) {
    if let Err(error) = installation {
        println!("ci: an optional program is not installed: {error:#}");
    }
}
