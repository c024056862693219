//! Prepares the machine for building the workspace.
//!
//! It probes the machine (`probe`), decides (`plan`, a pure function of the results), installs
//! packages with apt or prints the command, and compiles RocksDB (`rocksdb`). Then it writes
//! `.cargo/native.toml`, which cargo's configuration includes, so that a plain `cargo build` builds
//! the same way from then on.
//!
//! Linking the distribution's gRPC costs seconds, and building it from the sources inside
//! `grpcio-sys` 15 minutes. `plan` decides which one fits.

mod build;
mod install;
mod native;
mod plan;
mod probe;
pub(crate) mod resources;
mod rocksdb;

use std::env;
use std::path::PathBuf;

use anyhow::bail;
use cargo_metadata::MetadataCommand;

use crate::compile::Profile;
use crate::process;
use crate::repo::Repo;
pub(crate) use build::Build;
pub(crate) use install::{can_install, install_packages, system};
pub(crate) use native::{Machine, NATIVE_FILE, cache_directory, host};
pub(crate) use plan::Needs;
use plan::{Grpc, Missing};
use probe::Found;

/// Installs what is missing and returns the machine, ready for `build`.
pub(crate) fn setup(repo: &Repo, build: Build) -> anyhow::Result<Machine> {
    setup_for(repo, build, Needs::ALL)
}

/// Like [`setup`], for a build that links only some of the native libraries.
pub(crate) fn setup_for(repo: &Repo, build: Build, needs: Needs) -> anyhow::Result<Machine> {
    if needs.is_pure_rust() {
        return Ok(Machine::unchanged(repo));
    }
    if !cfg!(target_os = "linux") {
        println!(
            "setup: the servers build and run only on Linux, and this is {}; the libraries below \
             them may work",
            system()
        );
    }

    build.ensure_resources(repo)?;
    download_crates(repo)?;
    let found = install_missing(repo, needs)?;
    let grpc = plan::plan(&found, needs).grpc;

    let rocksdb = match needs.rocksdb {
        true => build_rocksdb(repo, build.profile)?,
        false => native::rocksdb_directory(repo),
    };
    let machine = native::write(repo, grpc, &found, rocksdb.as_deref())?;

    match grpc {
        _ if !needs.grpc => println!("setup: ready"),
        Grpc::Linked => println!("setup: ready; gRPC is the system's"),
        Grpc::FromSource => println!(
            "setup: ready; gRPC is built from source once (about 15 minutes on two cores), \
             because the system has none that fits"
        ),
    }
    build.announce(repo);
    Ok(machine)
}

/// Downloads the missing crates. A build would print a line for each of several hundred.
fn download_crates(repo: &Repo) -> anyhow::Result<()> {
    let arguments = ["fetch", "--target", &host()?];

    let has_all = process::ask(repo.cargo().args(arguments).arg("--frozen")).is_some();
    if !has_all {
        process::run_logged(repo.cargo().args(arguments), &repo.setup_log())?;
    }
    Ok(())
}

/// Returns the probe results of a machine that has all that `needs` requires.
fn install_missing(repo: &Repo, needs: Needs) -> anyhow::Result<Found> {
    let found = Found::look();
    if plan::plan(&found, needs).missing.is_empty() {
        return Ok(found);
    }

    install::refresh(repo);
    let found = Found::look();
    let mut missing = plan::plan(&found, needs).missing;

    // Optional, so it is installed only along with required packages.
    if found.can_install && !found.ccache {
        missing.push(Missing::Ccache);
    }
    print_missing(&missing);
    install::install(repo, &missing)?;

    let found = Found::look();
    let missing = plan::plan(&found, needs).missing;
    if !missing.is_empty() {
        print_missing(&missing);
        bail!("these are still missing after the installation");
    }
    Ok(found)
}

/// Compiles RocksDB unless the cache has it, and returns its directory. Returns `None` if cargo is
/// to compile it.
fn build_rocksdb(repo: &Repo, profile: Profile) -> anyhow::Result<Option<PathBuf>> {
    if env::var("ROCKSDB_COMPILE").is_ok_and(|value| value == "1" || value == "true") {
        return Ok(None);
    }
    let mut metadata = repo.cargo();
    metadata.args(["metadata", "--format-version", "1", "--filter-platform"]);
    let metadata = process::read(metadata.arg(host()?))?;
    let metadata = MetadataCommand::parse(String::from_utf8_lossy(&metadata))?;
    let Some(recipe) = rocksdb::Recipe::of(&metadata)? else {
        return Ok(None);
    };
    let directory = recipe.directory(&cache_directory(repo));
    recipe.build(&directory, profile)?;
    Ok(Some(directory))
}

fn print_missing(missing: &[Missing]) {
    println!("setup: this machine lacks");
    for part in missing {
        println!("  {:<24} {}", part.what(), part.why());
    }
}
