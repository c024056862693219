//! Remembers which test programs have passed, so that `--quick` can skip the unchanged ones.
//!
//! A pass holds for one executable, command line and environment. Tests also read golden files and
//! documents, so a change to any file other than Rust source ends all passes.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process;
use crate::repo::Repo;

/// Variables that a shell changes by itself.
const VOLATILE: [&str; 4] = ["_", "OLDPWD", "PWD", "SHLVL"];

/// The recorded passes.
pub(super) struct Passes {
    directory: PathBuf,
    /// The hash of the environment and of the files that tests may read.
    inputs: DefaultHasher,
}

impl Passes {
    /// Opens the passes in `directory`, for the current state of the tree.
    pub(super) fn open(repo: &Repo, directory: &Path) -> anyhow::Result<Passes> {
        let mut list = repo.git();
        list.args([
            "ls-files",
            "-z",
            "--cached",
            "--others",
            "--exclude-standard",
        ]);
        let list = process::read(&mut list)?;
        let list = String::from_utf8_lossy(&list);
        let mut files: Vec<_> = list.split_terminator('\0').collect();
        files.retain(|path| !path.ends_with(".rs"));
        files.sort_unstable();
        let files = files.iter().map(|path| repo.root().join(path));
        Ok(Passes::of(files, directory))
    }

    fn of(files: impl IntoIterator<Item = PathBuf>, directory: &Path) -> Passes {
        let mut inputs = DefaultHasher::new();
        for file in files {
            hash_file(&file, &mut inputs);
        }
        let mut variables: Vec<_> = std::env::vars_os().collect();
        variables.retain(|(name, _)| !VOLATILE.iter().any(|volatile| name == volatile));
        variables.sort();
        variables.hash(&mut inputs);
        Passes {
            directory: directory.to_owned(),
            inputs,
        }
    }

    /// Returns the record for the job `name`, which runs `executable` with `command`.
    pub(super) fn record(&self, name: &str, executable: &Path, command: &Command) -> Record {
        let mut hasher = self.inputs.clone();
        hash_file(executable, &mut hasher);
        format!("{command:?}").hash(&mut hasher);
        Record {
            path: self.directory.join(name.replace(' ', "-") + ".passed"),
            key: hasher.finish().to_string(),
        }
    }
}

fn hash_file(path: &Path, hasher: &mut DefaultHasher) {
    let state = fs::metadata(path).and_then(|it| Ok((it.len(), it.modified()?)));
    (path, state.ok()).hash(hasher);
}

/// The last result of one job.
pub(super) struct Record {
    path: PathBuf,
    key: String,
}

impl Record {
    /// Whether the last run of the job passed, with the same inputs.
    pub(super) fn has_passed(&self) -> bool {
        fs::read_to_string(&self.path).is_ok_and(|key| key == self.key)
    }

    pub(super) fn set(&self, passed: bool) -> std::io::Result<()> {
        if passed {
            return fs::write(&self.path, &self.key);
        }
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pass_ends_with_a_failure_or_a_change_of_any_input() {
        let root = std::env::temp_dir().join(format!("xtask-passes-{}", std::process::id()));
        fs::create_dir_all(&root).unwrap();
        let (golden, executable) = (root.join("golden.txt"), root.join("it"));
        let record = |seeds: &str| {
            let mut command = Command::new(&executable);
            command.env("SEEDS", seeds);
            Passes::of([golden.clone()], &root).record("kv it", &executable, &command)
        };
        assert!(!record("1").has_passed());
        for changed in [&golden, &executable] {
            record("1").set(true).unwrap();
            assert!(record("1").has_passed());
            assert!(!record("2").has_passed());
            fs::write(changed, "new").unwrap();
            assert!(!record("1").has_passed());
        }
        record("1").set(true).unwrap();
        record("1").set(false).unwrap();
        assert!(!record("1").has_passed());
        fs::remove_dir_all(&root).unwrap();
    }
}
