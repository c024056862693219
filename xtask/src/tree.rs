//! The contents of the repository's files, by path from its root.

use std::collections::BTreeMap;
use std::fs;

use anyhow::Context;

use crate::process;
use crate::repo::Repo;

/// The directory of the crates that only tests and benchmarks use.
pub(crate) const TESTING: &str = "crates/testing/";

/// The files that git tracks or would track. A file that is not UTF-8 has empty contents.
#[derive(Default)]
pub(crate) struct Tree {
    files: BTreeMap<String, String>,
}

impl Tree {
    pub(crate) fn read(repo: &Repo) -> anyhow::Result<Tree> {
        let listing = process::read(repo.git().args([
            "ls-files",
            "-z",
            "--cached",
            "--others",
            "--exclude-standard",
        ]))?;
        let listing = String::from_utf8(listing).context("a path is not UTF-8")?;
        let mut files = BTreeMap::new();
        for path in listing.split('\0').filter(|path| !path.is_empty()) {
            // Skip a file that is deleted in the work tree but still in the index.
            let Ok(bytes) = fs::read(repo.root().join(path)) else {
                continue;
            };
            files.insert(
                path.to_owned(),
                String::from_utf8(bytes).unwrap_or_default(),
            );
        }
        Ok(Tree { files })
    }

    pub(crate) fn len(&self) -> usize {
        self.files.len()
    }

    /// Returns the paths and contents of all files, sorted by path.
    pub(crate) fn files(&self) -> impl Iterator<Item = (&str, &str)> {
        self.files
            .iter()
            .map(|(path, text)| (path.as_str(), text.as_str()))
    }

    /// Returns the Rust files.
    pub(crate) fn rust(&self) -> impl Iterator<Item = (&str, &str)> {
        self.files().filter(|(path, _)| path.ends_with(".rs"))
    }

    pub(crate) fn get(&self, path: &str) -> Option<&str> {
        self.files.get(path).map(String::as_str)
    }

    /// Returns the Rust files in `src` of the crate `name`.
    pub(crate) fn sources_of(&self, name: &str) -> impl Iterator<Item = (&str, &str)> {
        self.rust().filter(move |(path, _)| {
            split_crate_path(path)
                .is_some_and(|(owner, file)| owner == name && file.starts_with("src/"))
        })
    }

    /// Returns whether `path` is a file or a non-empty directory.
    pub(crate) fn exists(&self, path: &str) -> bool {
        let directory = format!("{}/", path.trim_end_matches('/'));
        self.files.contains_key(path)
            || self
                .files
                .range(directory.clone()..)
                .next()
                .is_some_and(|(first, _)| first.starts_with(&directory))
    }
}

#[cfg(test)]
impl Tree {
    /// Builds a tree of these files.
    pub(crate) fn of(files: &[(&str, &str)]) -> Tree {
        let files = files
            .iter()
            .map(|(path, text)| ((*path).to_owned(), (*text).to_owned()))
            .collect();
        Tree { files }
    }
}

/// Splits `crates/<subsystem>/<rest>` into the subsystem and the rest.
pub(crate) fn split_subsystem(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix("crates/")?.split_once('/')
}

/// Splits `path` into the name of its crate and the path inside that crate.
pub(crate) fn split_crate_path(path: &str) -> Option<(&str, &str)> {
    let (_, in_subsystem) = split_subsystem(path)?;
    in_subsystem.split_once('/')
}

/// Returns whether `path` holds code that only tests run.
pub(crate) fn is_test_code(path: &str) -> bool {
    path.ends_with("/tests.rs")
        || path
            .split('/')
            .any(|part| matches!(part, "tests" | "benches"))
        || path.starts_with("crates/testing/integration_tests/")
        || path.starts_with("crates/testing/test_cluster/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_exists_if_it_contains_a_file() {
        let tree = Tree::of(&[("docs/adr/0001.md", ""), ("docs-old/x", "")]);
        assert!(tree.exists("docs") && tree.exists("docs/adr/") && tree.exists("docs/adr/0001.md"));
        assert!(!tree.exists("doc") && !tree.exists("docs/adr/0002.md"));
    }
}
