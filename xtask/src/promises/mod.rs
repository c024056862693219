//! `cargo xtask promises`: checks the interfaces that users see against append-only lists.
//!
//! Flags, settings, routes, RPCs, metrics and examples are read from the sources, without a build,
//! and compared with the lists in `docs/promises`. A listed line that the sources no longer provide
//! is a breaking change. A line that no list states fails the check, so that each addition is a
//! decision. The command never removes a line: a removal is a manual edit, so that it shows in
//! review.
//!
//! The Rust API has no list. The tests compile and run the programs of the manual instead.

mod flags;
mod tables;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context, bail};

use crate::repo::Repo;
use crate::tree::{Tree, split_crate_path};

/// The directory of the lists.
const DIRECTORY: &str = "docs/promises";

/// The lines of each list, by the list's name.
type Lists = BTreeMap<String, BTreeSet<String>>;

/// Whether the command adds new lines to the lists or only checks them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Add,
    Check,
}

/// Compares the sources with the compatibility lists. Writes nothing if it fails.
pub(crate) fn promises(repo: &Repo, mode: Mode) -> anyhow::Result<()> {
    let tree = Tree::read(repo)?;
    let listed = read_lists(&tree);
    let provided = read_interfaces(&tree)?;

    let problems = problems(&listed, &provided, mode);
    for problem in &problems {
        println!("{problem}");
    }
    if !problems.is_empty() {
        let count = problems.len();
        bail!("promises: {count} problems; see {DIRECTORY}/README.md");
    }

    // Every listed line is provided, so a list that differs has only grown.
    for (list, lines) in &provided {
        if listed.get(list) != Some(lines) {
            write_list(repo, list, lines)?;
        }
    }

    let held = listed.values().map(BTreeSet::len).sum::<usize>();
    match difference(&provided, &listed).len() {
        0 => println!("promises: {held} held"),
        added => println!("promises: {held} held, {added} added"),
    }
    Ok(())
}

/// Returns one message for each difference that fails the command in `mode`.
fn problems(listed: &Lists, provided: &Lists, mode: Mode) -> Vec<String> {
    let broken = difference(listed, provided);

    // A changed interface also has a new line. Advice to list that line would be wrong.
    let (lines, explanation) = match mode {
        Mode::Check if broken.is_empty() => (
            difference(provided, listed),
            "is not listed: list it with `cargo xtask promises`",
        ),
        _ => (broken, "is gone, or has changed"),
    };

    lines
        .into_iter()
        .map(|line| format!("{line}\n    {explanation}"))
        .collect()
}

/// Returns the lines of `left` that `right` lacks, each after the path of its list.
fn difference(left: &Lists, right: &Lists) -> Vec<String> {
    let mut missing = Vec::new();

    for (list, lines) in left {
        for line in lines {
            if !right.get(list).is_some_and(|other| other.contains(line)) {
                missing.push(format!("{}: {line}", list_path(list)));
            }
        }
    }
    missing
}

/// Returns the path of a list from the root of the repository.
fn list_path(list: &str) -> String {
    format!("{DIRECTORY}/{list}.txt")
}

fn write_list(repo: &Repo, list: &str, lines: &BTreeSet<String>) -> anyhow::Result<()> {
    let path = list_path(list);
    println!("promises: writing {path}");

    let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
    let file = repo.root().join(&path);
    fs::create_dir_all(file.parent().unwrap_or(repo.root()))?;
    fs::write(file, text).with_context(|| format!("failed to write {path}"))
}

/// Reads all interfaces from the sources.
fn read_interfaces(tree: &Tree) -> anyhow::Result<Lists> {
    let reference = |page: &str| {
        tree.get(&format!("docs/reference/{page}.md"))
            .unwrap_or_default()
    };

    let mut lists = Lists::new();
    let mut add = |list: &str, lines: BTreeSet<String>| {
        lists.entry(list.to_owned()).or_default().extend(lines);
    };

    for program in ["tikv-server", "pd-server", "tikv-ctl"] {
        add("flags", flags::accepted(tree, program)?);
    }
    for package in ["server", "pd", "http_api"] {
        add("http", tables::routes(tree, package));
    }

    add("settings", tables::settings(reference("config")));
    add("settings", tables::listed_settings(tree, "pd-server")?);
    add("metrics", tables::metrics(reference("metrics")));
    add("rpcs", tables::rpcs(reference("rpc-coverage")));
    add("examples", examples(tree));

    Ok(lists)
}

/// Returns the package and the name of each example that `cargo run --example` can start.
fn examples(tree: &Tree) -> BTreeSet<String> {
    let found = tree.rust().filter_map(|(path, _)| {
        let (name, file) = split_crate_path(path)?;
        let example = file
            .strip_prefix("examples/")?
            .strip_suffix(".rs")
            .filter(|example| !example.contains('/'))?;
        Some(format!("{name} {example}"))
    });
    found.collect()
}

/// Reads the lists in the tree.
fn read_lists(tree: &Tree) -> Lists {
    let lists = tree.files().filter_map(|(path, text)| {
        let name = path
            .strip_prefix(DIRECTORY)?
            .strip_prefix('/')?
            .strip_suffix(".txt")?;
        Some((name.to_owned(), text.lines().map(str::to_owned).collect()))
    });
    lists.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(lines: &[&str]) -> Lists {
        let lines = lines.iter().map(|line| (*line).to_owned());

        Lists::from([("flags".to_owned(), lines.collect())])
    }

    #[test]
    fn unlisted_line_fails_only_the_check() {
        let listed = flags(&["tool --a: value"]);
        let provided = flags(&["tool --a: value", "tool --b: switch"]);

        let expected = "docs/promises/flags.txt: tool --b: switch\n    \
                        is not listed: list it with `cargo xtask promises`";
        assert_eq!(problems(&listed, &provided, Mode::Check), [expected]);
        assert_eq!(problems(&listed, &provided, Mode::Add), [""; 0]);
        assert_eq!(problems(&provided, &provided, Mode::Check), [""; 0]);
    }

    #[test]
    fn changed_or_missing_line_fails_in_both_modes() {
        let listed = flags(&["tool --a: value"]);
        let expected = "docs/promises/flags.txt: tool --a: value\n    is gone, or has changed";

        for provided in [flags(&["tool --a: switch"]), Lists::new()] {
            assert_eq!(problems(&listed, &provided, Mode::Check), [expected]);
            assert_eq!(problems(&listed, &provided, Mode::Add), [expected]);
        }
    }
}
