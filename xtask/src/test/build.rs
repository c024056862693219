//! Builds the test programs of some crates, and lists them.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Context;
use cargo_metadata::{Message, TargetKind};

use crate::setup::Machine;
use crate::{compile, process};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The unit tests of a library.
    Unit,
    /// The unit tests of a binary.
    Binary,
    Integration,
    Example,
}

/// An executable that cargo has built.
#[derive(Debug)]
pub(super) struct Program {
    pub(super) package: String,
    pub(super) target: String,
    pub(super) kind: Kind,
    /// The directory of its crate.
    pub(super) directory: PathBuf,
    pub(super) executable: PathBuf,
}

impl Program {
    /// Returns a name such as `storage unit` or `storage it`.
    pub(super) fn name(&self) -> String {
        let target = match self.kind {
            Kind::Unit => "unit",
            Kind::Binary => "main",
            Kind::Integration | Kind::Example => &self.target,
        };

        format!("{} {target}", self.package)
    }

    pub(super) fn list_tests(&self) -> anyhow::Result<Vec<String>> {
        let list = process::read(Command::new(&self.executable).arg("--list"))?;
        let list = String::from_utf8_lossy(&list);

        let names = list.lines().filter_map(|line| line.strip_suffix(": test"));
        Ok(names.map(str::to_owned).collect())
    }
}

/// Builds every target of `crates`, and returns their test programs and examples.
pub(super) fn build_crates(machine: &Machine, crates: &[&str]) -> anyhow::Result<Vec<Program>> {
    let mut command = compile::packages(machine, "build", crates);
    command.args(["--bins", "--tests", "--examples"]);
    command.arg("--message-format=json-render-diagnostics");
    let messages = process::read(&mut command).context("the build failed")?;

    let mut programs = Vec::new();
    for message in Message::parse_stream(messages.as_slice()) {
        let Message::CompilerArtifact(artifact) = message? else {
            continue;
        };
        let kind = match artifact.target.kind.as_slice() {
            [TargetKind::Example] => Kind::Example,
            [TargetKind::Test] => Kind::Integration,
            [TargetKind::Bin] if artifact.profile.test => Kind::Binary,
            _ if artifact.profile.test => Kind::Unit,
            _ => continue,
        };

        // tidy ensures that a crate's directory is named like its package.
        let directory = artifact.manifest_path.parent().context("no directory")?;
        programs.extend(artifact.executable.map(|executable| Program {
            package: directory.file_name().unwrap_or_default().to_owned(),
            target: artifact.target.name,
            kind,
            directory: directory.into(),
            executable: executable.into(),
        }));
    }

    programs.sort_by_key(|program| (program.package.clone(), program.target.clone()));
    Ok(programs)
}
