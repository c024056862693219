//! The repository: its root, and commands that run there.

use std::env;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

/// The working tree that this program was built from.
#[derive(Clone)]
pub(crate) struct Repo {
    root: PathBuf,
}

impl Repo {
    /// Finds the tree. Cargo passes this crate's directory at run time, which is right even if
    /// clones share a target directory. The directory at compile time serves a direct start.
    pub(crate) fn find() -> anyhow::Result<Repo> {
        let own = env::var_os("CARGO_MANIFEST_DIR")
            .map_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")), PathBuf::from);
        let root = own
            .parent()
            .context("xtask is not inside a workspace")?
            .to_owned();
        Ok(Repo { root })
    }

    /// Returns the tree of another commit, which is unpacked at `root`.
    pub(crate) fn at(root: &Path) -> Repo {
        Repo {
            root: root.to_owned(),
        }
    }

    /// The root of the tree.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the directory that cargo builds into.
    pub(crate) fn target_directory(&self) -> PathBuf {
        let own = env::var_os("CARGO_TARGET_DIR").map_or_else(|| "target".into(), PathBuf::from);
        self.root.join(own)
    }

    /// Returns the file for the output of downloads and installations.
    pub(crate) fn setup_log(&self) -> PathBuf {
        self.target_directory().join("setup.log")
    }

    /// Returns a cargo command that runs at the root.
    pub(crate) fn cargo(&self) -> Command {
        self.command(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
    }

    /// Returns a command that runs at the root, without the variables that describe the xtask
    /// package. The build script of `ring` watches them, so they would make cargo rebuild it and
    /// its dependents after each plain cargo command.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.root);
        for (name, _) in env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
                command.env_remove(name);
            }
        }
        command
    }

    /// Returns a git command that runs at the root.
    pub(crate) fn git(&self) -> Command {
        let mut command = Command::new("git");
        command.current_dir(&self.root);
        command
    }
}
