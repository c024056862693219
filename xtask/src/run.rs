//! `cargo xtask run`, `playground` and `example`: builds a program and becomes it.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::Context;

use crate::compile::{self, Profile};
use crate::process;
use crate::setup::Machine;

/// Replaces this process with `program`, so that signals and the exit status are its own.
fn exec(mut program: Command) -> anyhow::Result<()> {
    println!("$ {}", process::show(&program));
    Err(program.exec()).context("failed to start the program")
}

/// Builds the server and replaces this process with it.
pub(crate) fn run(machine: &Machine, profile: Profile, flags: &[String]) -> anyhow::Result<()> {
    let programs = compile::programs(machine, profile, &["tikv-server"])?;
    let mut server = Command::new(programs.join("tikv-server"));
    if !names_data_dir(flags) {
        let data = machine.target_directory().join("run-data");
        println!(
            "data directory: {} (choose with --data-dir)",
            data.display()
        );
        server.arg("--data-dir").arg(data);
    }
    server.args(flags);
    exec(server)
}

/// Builds the programs and starts a cluster of them.
pub(crate) fn playground(
    machine: &Machine,
    profile: Profile,
    flags: &[String],
) -> anyhow::Result<()> {
    let mut programs = vec!["tikv-server", "tikv-ctl"];
    // Only the data directory of an older playground can have a standalone PD.
    programs.extend(names_data_dir(flags).then_some("pd-server"));
    let programs = compile::programs(machine, profile, &programs)?;
    let mut cluster = Command::new(programs.join("tikv-ctl"));
    cluster.arg("playground").args(flags);
    exec(cluster)
}

/// Builds the example `name` and replaces this process with it.
pub(crate) fn example(machine: &Machine, name: &str, arguments: &[String]) -> anyhow::Result<()> {
    // `cargo run` takes only one package, and would compile its dependencies with other features.
    process::run(compile::workspace(machine, "build").args(["--example", name]))?;

    let examples = Profile::Dev.directory(machine.repo()).join("examples");
    let mut example = Command::new(examples.join(name));
    example.args(arguments);
    exec(example)
}

/// Returns whether the user chooses the data directory, by a flag or a config file.
fn names_data_dir(flags: &[String]) -> bool {
    flags.iter().any(|flag| {
        let name = flag.split('=').next().unwrap_or(flag);
        matches!(
            name,
            "--data-dir" | "-s" | "--config" | "-C" | "--help" | "-h" | "--version" | "-V"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_directory_is_respected() {
        let flags = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert!(names_data_dir(&flags("--addr 127.0.0.1:1 --data-dir=/x")));
        assert!(names_data_dir(&flags("-C my.toml")));
        assert!(!names_data_dir(&flags("--addr 127.0.0.1:20160")));
    }
}
