//! `cargo xtask promises`: checks the public interfaces against append-only compatibility lists.
//!
//! The interfaces are read from the sources, without a build, and compared with the lists in
//! `docs/promises`. A listed line that the sources no longer provide is a breaking change. A new
//! line is added by the command. The command never removes a line: a removal is a manual edit, so
//! that it shows in review.

mod aliases;
mod flags;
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

/// The result of comparing the lists with the sources.
struct Comparison {
    /// One message for each listed line that no longer holds.
    broken: Vec<String>,
    /// The lines to add.
    new: Lists,
}

/// Compares the sources with the compatibility lists. Fails if a listed line no longer holds.
pub(crate) fn promises(repo: &Repo, mode: Mode) -> anyhow::Result<()> {
    let tree = Tree::read(repo)?;
    let listed = read_lists(&tree);
    let Comparison { broken, new } = compare(&listed, &provided(&tree)?);
    for (name, lines) in new.iter().filter(|_| mode == Mode::Add) {
        let all = lines.iter().chain(listed.get(name).into_iter().flatten());
        let all = all.collect::<BTreeSet<_>>();
        let text: String = all.iter().map(|line| format!("{line}\n")).collect();
        let path = repo.root().join(DIRECTORY).join(format!("{name}.txt"));
        println!(
            "promises: adding {} lines to {DIRECTORY}/{name}.txt",
            lines.len()
        );
        fs::create_dir_all(path.parent().unwrap_or(repo.root()))?;
        fs::write(&path, text).with_context(|| format!("failed to write {}", path.display()))?;
    }
    for line in &broken {
        println!("{line}");
    }
    let held = listed.values().map(BTreeSet::len).sum::<usize>() - broken.len();
    if !broken.is_empty() {
        bail!(
            "promises: {} broken, {held} held; see {DIRECTORY}/README.md",
            broken.len()
        );
    }
    match (mode, new.values().map(BTreeSet::len).sum::<usize>()) {
        (Mode::Check, new @ 1..) => {
            println!("promises: {held} held; `cargo xtask promises` adds {new} more")
        }
        _ => println!("promises: {held} held"),
    }
    Ok(())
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
    add("examples", examples(tree));
    Ok(provided)
}

/// Reads the API of the libraries. The lists of test crates are checked but never extended.
fn libraries(tree: &Tree) -> anyhow::Result<Provided> {
    let api = library::api(tree)?;
    let lines = api.lines.into_iter().map(|(name, mut lines)| {
        if tree.crate_directory(&name).starts_with(TESTING) {
            lines.iter_mut().for_each(|line| line.listable = false);
        }
        (format!("crates/{name}"), lines)
    });
    Ok(Provided {
        lines: lines.collect(),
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

/// Finds the listed lines that no longer hold, and the provided lines that no list states yet.
fn compare(listed: &Lists, provided: &Provided) -> Comparison {
    let mut broken = Vec::new();
    let mut stated_lines = BTreeSet::new();
    let mut stated_members = BTreeSet::new();
    for (name, lines) in listed {
        let candidates = provided.lines.get(name).map_or(&[][..], Vec::as_slice);
        let by_text: BTreeMap<_, _> = candidates.iter().map(|line| (&line.text, line)).collect();
        for line in lines {
            let renamed = || {
                let library = name.strip_prefix("crates/")?;
                let mut candidates = candidates.iter();
                candidates.find(|candidate| provided.aliases.holds(library, line, candidate))
            };
            match by_text.get(line).copied().or_else(renamed) {
                Some(found) => {
                    stated_lines.insert((name, &found.text));
                    stated_members.extend(&found.member);
                }
                None => broken.push(describe_break(name, line, candidates)),
            }
        }
    }
    let mut new = Lists::new();
    for (name, lines) in &provided.lines {
        for line in lines.iter().filter(|line| line.listable) {
            let is_stated = stated_lines.contains(&(name, &line.text))
                || line
                    .member
                    .as_ref()
                    .is_some_and(|member| stated_members.contains(member));
            if !is_stated {
                new.entry(name.clone())
                    .or_default()
                    .insert(line.text.clone());
            }
        }
    }
    Comparison { broken, new }
}

/// Formats a broken line of the list `name`, with the current signature if the item still exists.
fn describe_break(name: &str, line: &str, provided: &[Line]) -> String {
    let now = line.split_once(": ").and_then(|(subject, _)| {
        let subject = format!("{subject}: ");
        let signatures = provided
            .iter()
            .filter_map(|line| line.text.strip_prefix(&subject));
        signatures.min_by_key(|signature| signature.starts_with("use "))
    });
    match now {
        Some(now) => format!("{DIRECTORY}/{name}.txt: {line}\n    is now: {now}"),
        None => format!("{DIRECTORY}/{name}.txt: {line}\n    is gone"),
    }
}

#[cfg(test)]
mod tests;
