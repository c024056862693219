//! `cargo xtask promises`: checks the public interfaces against append-only compatibility lists.
//!
//! The interfaces are read from the sources, without a build, and compared with the lists in
//! `docs/promises`. A listed line that the sources no longer provide is a breaking change. A line
//! that the sources provide and no list states fails the check, so that each addition is a
//! decision. The command never removes a promise: a removal is a manual edit, so that it shows in
//! review.

mod aliases;
mod comparison;
mod downstream;
mod exhaustive;
mod flags;
mod hidden;
mod library;
mod modules;
mod signature;
mod tables;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context, bail};

use crate::repo::Repo;
use crate::tree::{TESTING, Tree, split_crate_path};
use aliases::Aliases;
use comparison::Comparison;
use modules::Definition;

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

/// One line that the sources provide.
struct Line {
    text: String,
    /// False if the line satisfies a listed line but is never added to a list.
    listable: bool,
    /// The crate that declares the signature. Unqualified type names refer to it.
    origin: Option<String>,
    /// For a field, variant, method or trait implementation: its item, and the text that follows
    /// the item's path. Both are the same under every public path of the item.
    member: Option<(Definition, String)>,
}

impl Line {
    fn new(text: String) -> Line {
        Line {
            text,
            listable: true,
            origin: None,
            member: None,
        }
    }
}

/// The interfaces that the sources provide.
#[derive(Default)]
struct Provided {
    /// The lines of each list, by the list's name.
    lines: BTreeMap<String, Vec<Line>>,
    aliases: Aliases,
}

/// Compares the sources with the compatibility lists. Writes nothing if it fails.
pub(crate) fn promises(repo: &Repo, mode: Mode) -> anyhow::Result<()> {
    let tree = Tree::read(repo)?;
    let listed = read_lists(&tree);
    let comparison = Comparison::of(&listed, &provided(&tree)?);

    let problems = comparison.problems(mode);
    for problem in &problems {
        println!("{problem}");
    }
    if !problems.is_empty() {
        let count = problems.len();
        bail!("promises: {count} problems; see {DIRECTORY}/README.md");
    }

    if mode == Mode::Add {
        for (list, lines) in comparison.updated_lists(&listed) {
            write_list(repo, &list, &lines)?;
        }
    }

    let held = line_count(&listed);
    match line_count(&comparison.new) {
        0 => println!("promises: {held} held"),
        added => println!("promises: {held} held, {added} added"),
    }
    Ok(())
}

fn line_count(lists: &Lists) -> usize {
    lists.values().map(BTreeSet::len).sum()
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
fn provided(tree: &Tree) -> anyhow::Result<Provided> {
    let document = |name: &str| tree.get(name).unwrap_or_default();
    let mut provided = libraries(tree)?;
    let mut add = |name: &str, lines: BTreeSet<String>| {
        let list = provided.lines.entry(name.to_owned()).or_default();
        list.extend(lines.into_iter().map(Line::new));
    };
    for program in ["tikv-server", "pd-server", "tikv-ctl"] {
        add("flags", flags::accepted(tree, program)?);
    }
    add(
        "settings",
        tables::settings(document("docs/reference/config.md")),
    );
    add("settings", tables::listed_settings(tree, "pd-server")?);
    add(
        "metrics",
        tables::metrics(document("docs/reference/metrics.md")),
    );
    add(
        "rpcs",
        tables::rpcs(document("docs/reference/rpc-coverage.md")),
    );
    add("http", tables::routes(tree, "server"));
    add("http", tables::routes(tree, "pd"));
    add("http", tables::routes(tree, "http_api"));
    add("examples", examples(tree));
    Ok(provided)
}

/// Reads the API of the libraries, their hidden items, and the checksums of the downstream crates.
/// The lists of test crates are checked but never extended.
fn libraries(tree: &Tree) -> anyhow::Result<Provided> {
    let api = library::api(tree)?;
    let is_test_crate = |name: &str| tree.exists(&format!("{TESTING}{name}"));
    let mut lists = BTreeMap::new();

    for (name, mut lines) in api.lines {
        if is_test_crate(&name) {
            lines.iter_mut().for_each(|line| line.listable = false);
        }
        lists.insert(format!("crates/{name}"), lines);
    }

    let of_product = api
        .hidden
        .into_iter()
        .filter(|(name, _)| !is_test_crate(name));
    let hidden_items = of_product.flat_map(|(_, lines)| lines);
    lists.insert(hidden::LIST.to_owned(), hidden_items.collect());

    let checksums = downstream::checksums(tree).into_iter().map(Line::new);
    lists.insert(downstream::LIST.to_owned(), checksums.collect());

    Ok(Provided {
        lines: lists,
        aliases: api.aliases,
    })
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
mod tests;
