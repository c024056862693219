//! Names and paths in backticks, in comments and Markdown, exist.
//!
//! A path exists if it is a file or directory of the tree, or the last components of one. A name
//! exists if it occurs outside comments in a source file, a schema or a manifest. For
//! a member, such as `Finding::new`, both names must occur in the same file. Spans that look like
//! neither a name nor a path are not checked.

mod external;

use std::collections::{BTreeSet, HashMap};

use super::Finding;
use super::code::{Kind, is_identifier_byte};
use super::text::{File, identifiers};
use crate::markdown::resolve;
use crate::tree::Tree;
use external::EXTERNAL;

/// Extensions of files that exist only in the tree.
const SOURCE_EXTENSIONS: &[&str] = &["rs", "md", "proto", "go", "sh", "tsv"];

/// Extensions of files that a program may also create at run time.
const DATA_EXTENSIONS: &[&str] = &["toml", "txt", "json"];

/// First components of paths that exist only in the tree.
const SOURCE_DIRECTORIES: &[&str] = &[
    "crates", "docs", "examples", "src", "testdata", "tests", "xtask",
];

pub(super) fn check(tree: &Tree, files: &[File<'_>]) -> Vec<Finding> {
    let index = Index::new(tree, files);
    let mut findings = Vec::new();
    // The changelog names what earlier versions had.
    for file in files.iter().filter(|file| file.path != "CHANGELOG.md") {
        for range in file.code_spans() {
            let span = &file.text[range.clone()];
            let problem = if EXTERNAL.contains(&span.split('(').next().unwrap_or(span)) {
                continue;
            } else if let Some(path) = as_path(span) {
                (!index.has_path(file.path, path)).then_some("no such file or directory")
            } else if let Some(names) = as_names(span) {
                (!index.has_names(&names)).then_some("no such name in the sources")
            } else {
                None
            };
            if let Some(problem) = problem {
                findings.push(Finding::new(
                    file.place(range.start),
                    format!("`{span}`: {problem}"),
                ));
            }
        }
    }
    findings
}

/// Returns the relative path that `span` spells, without a line number or an item after it.
fn as_path(span: &str) -> Option<&str> {
    let path = span.split(':').next()?;
    let is_plain = path
        .bytes()
        .all(|byte| is_identifier_byte(byte) || b"./-".contains(&byte));
    let has_extension = extension(path).is_some_and(|extension| {
        SOURCE_EXTENSIONS.contains(&extension) || DATA_EXTENSIONS.contains(&extension)
    });
    // An absolute path is an HTTP route, an etcd key or a path of the operating system.
    (is_plain && !path.starts_with('/') && (has_extension || path.contains('/'))).then_some(path)
}

fn extension(path: &str) -> Option<&str> {
    let (stem, extension) = path.rsplit_once('.')?;
    (!stem.is_empty()).then_some(extension)
}

/// Returns the segments of a snake_case name, a CamelCase name or a path of names. Arguments,
/// generic parameters and fields after the name are ignored.
fn as_names(span: &str) -> Option<Vec<&str>> {
    let path = span.split(['(', '<', '!']).next()?;
    let path = path.split(" {").next()?;
    let names: Vec<&str> = path.split("::").flat_map(|name| name.split('.')).collect();
    let is_name = |name: &&str| {
        name.starts_with(|first: char| first.is_ascii_alphabetic())
            && !name.ends_with('_')
            && name.bytes().all(is_identifier_byte)
    };
    let is_camel_case =
        |name: &&str| name.contains(char::is_uppercase) && name.contains(char::is_lowercase);
    let is_code = path.contains('_') || path.contains("::") || names.iter().any(is_camel_case);
    (is_code && names.iter().all(is_name)).then_some(names)
}

/// The names and paths that exist.
struct Index<'t> {
    tree: &'t Tree,
    files: &'t [File<'t>],
    /// For each identifier, the ascending indexes of the files that have it in their code, their
    /// literals or their path.
    names: HashMap<&'t str, Vec<usize>>,
    /// Every run of consecutive components of a path of the tree.
    paths: BTreeSet<&'t str>,
}

impl<'t> Index<'t> {
    fn new(tree: &'t Tree, files: &'t [File<'t>]) -> Index<'t> {
        let mut names: HashMap<&str, Vec<usize>> = HashMap::new();
        let mut paths = BTreeSet::new();
        for (number, file) in files.iter().enumerate() {
            let mut add = |name| {
                let files = names.entry(name).or_default();
                if files.last() != Some(&number) {
                    files.push(number);
                }
            };
            identifiers(file.path, |_, name| add(name));
            for range in definitions(file) {
                identifiers(&file.text[range.clone()], |_, name| add(name));
            }
        }
        for (path, _) in tree.files() {
            let slashes = || path.match_indices('/').map(|(at, _)| at);
            for start in slashes().map(|at| at + 1).chain([0]) {
                let ends = slashes().chain([path.len()]).filter(|end| *end > start);
                paths.extend(ends.map(|end| &path[start..end]));
            }
        }
        Index {
            tree,
            files,
            names,
            paths,
        }
    }

    fn has_name(&self, name: &str) -> bool {
        self.names.contains_key(name)
    }

    fn has_names(&self, names: &[&str]) -> bool {
        let is_member = |pair: &[&str]| {
            let (owner, member) = (&self.names[pair[0]], &self.names[pair[1]]);
            !pair[0].starts_with(char::is_uppercase)
                || owner.iter().any(|file| member.binary_search(file).is_ok())
        };
        names.iter().all(|name| self.has_name(name)) && names.windows(2).all(is_member)
    }

    /// Returns whether `path`, mentioned in the file `from`, exists in the tree or at run time.
    fn has_path(&self, from: &str, path: &str) -> bool {
        let path = path.trim_start_matches("./").trim_end_matches('/');
        if self.paths.contains(path)
            || resolve(from, path).is_some_and(|path| self.tree.exists(&path))
        {
            return true;
        }
        let (first, last) = (
            path.split('/').next().unwrap_or(path),
            path.rsplit('/').next().unwrap_or(path),
        );
        match extension(path) {
            _ if SOURCE_DIRECTORIES.contains(&first) => false,
            Some(extension) if SOURCE_EXTENSIONS.contains(&extension) => false,
            Some(extension) if DATA_EXTENSIONS.contains(&extension) => self
                .files
                .iter()
                .any(|file| definitions(file).any(|range| file.text[range.clone()].contains(last))),
            // A directory that a program creates, a key prefix, a gRPC method.
            _ => {
                let mut exists = true;
                identifiers(path, |_, name| exists &= self.has_name(name));
                exists
            }
        }
    }
}

/// Returns the regions of `file` that can define a name: all but comments. The literals of tidy's
/// own rules are test fixtures and lists of foreign names, so they define nothing.
fn definitions<'f>(file: &'f File<'_>) -> impl Iterator<Item = &'f std::ops::Range<usize>> {
    let is_rule = file.path.starts_with("xtask/src/tidy/");
    let regions = file.regions.iter().filter(move |(kind, _)| match kind {
        Kind::Code => true,
        Kind::Literal => !is_rule,
        Kind::Comment => false,
    });
    regions.map(|(_, range)| range)
}

#[cfg(test)]
mod tests;
