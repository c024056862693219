//! Builds the last release from the git history, for the tests that upgrade a cluster from it.
//!
//! - Its programs are built once per machine, into the cache that all clones share.
//! - The release is set up like a clone of its own. So it links the RocksDB that its lock file
//!   names, which the cache already has unless the dependency has changed since.
//! - The server gets its place last, by a rename, so an interrupted build resumes.

use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

use crate::compile::{self, Profile};
use crate::process;
use crate::repo::Repo;
use crate::setup::resources::{self, GIB};
use crate::setup::{self, Build};

/// Gives the tests the path of the release's server. They find its `tikv-ctl` beside that.
pub(super) const SERVER_VARIABLE: &str = "TIKV_RELEASED_SERVER";

/// The last release, as `docs/operate/upgrading.md` lists it.
const VERSION: &str = "0.1.4";
const COMMIT: &str = "82572ca73f8715d3ea103716bc25650e27b450ed";

const SERVER: &str = "tikv-server";
const PROGRAMS: [&str; 2] = ["tikv-ctl", SERVER];

const BUILD_BYTES: u64 = 3 * GIB;
const BUILD_CPU_MINUTES: usize = 10;

/// Returns the server of the last release, which it builds unless the cache has it. Returns `None`
/// if the user has named a server, or if the clone lacks the commit.
pub(super) fn prepare(repo: &Repo) -> anyhow::Result<Option<PathBuf>> {
    if env::var_os(SERVER_VARIABLE).is_some_and(|path| !path.is_empty()) {
        return Ok(None);
    }

    let directory = setup::cache_directory(repo).join(format!("release-{VERSION}"));
    fs::create_dir_all(&directory)
        .with_context(|| format!("failed to create {}", directory.display()))?;

    let lock = File::create(directory.join("lock"))?;
    if lock.try_lock().is_err() {
        println!("test: waiting for another process that is building release {VERSION}");
        lock.lock()?;
    }

    let server = directory.join(SERVER);
    if server.is_file() {
        return Ok(Some(server));
    }

    if process::ask(repo.git().args(["cat-file", "-e", COMMIT])).is_none() {
        println!(
            "test: nothing upgrades from release {VERSION}, because this clone lacks its commit \
             {COMMIT:.8}: run `git fetch --unshallow`, or set {SERVER_VARIABLE} to its {SERVER}"
        );
        return Ok(None);
    }

    build(repo, &directory).with_context(|| {
        format!(
            "failed to build release {VERSION}; {SERVER_VARIABLE} can name its {SERVER} instead"
        )
    })?;
    Ok(Some(server))
}

/// Builds the [`PROGRAMS`] into `directory`, and then removes their sources and objects.
fn build(repo: &Repo, directory: &Path) -> anyhow::Result<()> {
    let sources = directory.join("sources");
    let target = sources.join("target");

    let remaining_bytes = BUILD_BYTES.saturating_sub(resources::used_bytes(&target));
    resources::ensure_space(directory, remaining_bytes, "XDG_CACHE_HOME")?;
    println!(
        "test: building release {VERSION} into {}, once per machine ({})",
        directory.display(),
        resources::estimate(BUILD_CPU_MINUTES)
    );

    unpack(repo, &sources)?;
    let machine = setup::setup(&Repo::at(&sources), Build::unmeasured(Profile::Dev))?;

    // In an inherited `CARGO_TARGET_DIR`, the release would replace the programs under test.
    let mut cargo = compile::cargo(&machine);
    cargo
        .args(["build", "--locked", "--target-dir"])
        .arg(&target);
    for program in PROGRAMS {
        cargo.args(["--package", program]);
    }
    process::run(&mut cargo)?;

    for program in PROGRAMS {
        fs::rename(target.join("debug").join(program), directory.join(program))?;
    }
    Ok(fs::remove_dir_all(sources)?)
}

/// Writes the files of the release into `sources`. They always get the time of the commit, so cargo
/// keeps what an interrupted build has compiled.
fn unpack(repo: &Repo, sources: &Path) -> anyhow::Result<()> {
    let archive = sources.join("sources.tar");
    fs::create_dir_all(sources)?;

    let mut git = repo.git();
    process::read(git.args(["archive", COMMIT, "--output"]).arg(&archive))?;

    let mut tar = Command::new("tar");
    process::read(tar.arg("-xf").arg(&archive).current_dir(sources))?;

    // This process has the variables of the clone's file. Without that file, `setup` would take
    // them for the user's own, and keep them even if the release needs another RocksDB.
    fs::copy(
        repo.root().join(setup::NATIVE_FILE),
        sources.join(setup::NATIVE_FILE),
    )?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_is_the_last_one_in_the_manual() {
        const PAGE: &str = include_str!("../../../docs/operate/upgrading.md");

        let row = |name: &str| PAGE.lines().find(|line| line.starts_with(name)).unwrap();

        assert!(row("| release |").ends_with(&format!("| {VERSION} |")));
        assert!(row("| commit |").ends_with(&format!("| `{COMMIT:.8}` |")));
    }
}
