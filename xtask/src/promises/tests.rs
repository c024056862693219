//! A small library with known lines, and the changes that break them.

use super::*;

const LIBRARY: &str = "//! x
mod engine;
pub mod keys;
pub use engine::{Engine, Kind as EngineKind, open};
pub use other::Thing;
/// A result.
pub type Result<T> = std::result::Result<T, keys::Error>;
pub(crate) struct Inside;
#[cfg(test)]
pub mod tests;
";

const ENGINE: &str = "//! x
use std::fmt;
use crate::Inside;
use crate::keys::Error;
/// One.
#[derive(Clone, Debug)]
pub struct Engine<K> { pub name: String, hidden: u8 }
impl<K: Ord> Engine<K> {
    pub const SIZE: usize = 1;
    pub fn get(&self, key: &[u8]) -> Result<Option<K>, Error> { Ok(None) }
    fn private(&self) {}
}
impl<K> fmt::Display for Engine<K> {}
impl<K> From<Inside> for Engine<K> {}
pub enum Kind { Small, Large(u64), Named { name: String } }
pub fn open(path: &Path) -> Kind { Kind::Small }
pub fn unreachable() {}
";

const KEYS: &str = "//! x
#[derive(thiserror::Error)]
pub enum Error { #[error(\"x\")] Io(#[from] std::io::Error) }
pub trait Read: Send { fn read(&self) -> u8; fn all(&self) -> u8 { 1 } }
impl Read for u64 {}
kinds! { /// One.
One = 1, Two = 2, }
";

fn library(engine: &str) -> Tree {
    Tree::of(&[
        ("crates/engine/kv/src/lib.rs", LIBRARY),
        ("crates/engine/kv/src/engine.rs", engine),
        ("crates/engine/kv/src/keys/mod.rs", KEYS),
    ])
}

/// Returns a tree with the one library `kv`.
pub(super) fn library_of(source: &str) -> Tree {
    Tree::of(&[("crates/engine/kv/src/lib.rs", source)])
}

/// Returns the complete lists for `tree`, with the lines that must be added by hand.
pub(super) fn lists(tree: &Tree) -> Lists {
    compare_with(&Lists::new(), tree).new
}

pub(super) fn compare_with(listed: &Lists, tree: &Tree) -> Comparison {
    Comparison::of(listed, &libraries(tree).expect("valid sources"))
}

pub(super) fn problems_of(listed: &Lists, tree: &Tree, mode: Mode) -> Vec<String> {
    compare_with(listed, tree).problems(mode)
}

#[track_caller]
pub(super) fn assert_fails_in_both_modes(listed: &Lists, tree: &Tree, expected: &str) {
    for mode in [Mode::Add, Mode::Check] {
        let problems = problems_of(listed, tree, mode).join("\n");
        assert!(
            problems.contains(expected),
            "{expected} is not in: {problems}"
        );
    }
}

#[test]
fn only_reachable_items_are_listed() {
    let expected = "\
kv::Engine is Clone
kv::Engine is Debug
kv::Engine is Display
kv::Engine.name: String
kv::Engine: struct<K>
kv::Engine::SIZE: const usize
kv::Engine::get: fn(&self, &[u8]) -> Result<Option<K>, Error> where K: Ord
kv::EngineKind is exhaustive { Large, Named, Small }
kv::EngineKind: enum
kv::EngineKind::Large: variant(u64)
kv::EngineKind::Named: variant { name: String }
kv::EngineKind::Small: variant
kv::Result: type<T> = Result<T, Error>
kv::Thing: use other::Thing
kv::keys: mod
kv::keys::Error is Error
kv::keys::Error is From<Error>
kv::keys::Error is exhaustive { Io }
kv::keys::Error: enum
kv::keys::Error::Io: variant(Error)
kv::keys::Read requires { read }
kv::keys::Read: trait: Send
kv::keys::Read::all need not be written
kv::keys::Read::all: fn(&self) -> u8
kv::keys::Read::read: fn(&self) -> u8
kv::open: fn(&Path) -> Kind
u64 is Read";
    let lines = &lists(&library(ENGINE))["crates/kv"];
    let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    assert_eq!(lines.join("\n"), expected);
}

#[test]
fn item_of_another_crate_is_listed_under_its_re_exported_name() {
    let tree = Tree::of(&[
        (
            "crates/engine/kv/src/lib.rs",
            "//! x\npub use words::Key as Name;\n",
        ),
        (
            "crates/base/words/src/lib.rs",
            "//! x\n#[derive(Clone)]\npub struct Key { pub id: u64 }\npub struct KeyRange;\n",
        ),
    ]);
    let lines = &lists(&tree)["crates/kv"];
    let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    assert_eq!(
        lines,
        [
            "kv::Name is Clone",
            "kv::Name is exhaustive { id }",
            "kv::Name.id: u64",
            "kv::Name: struct",
        ]
    );
}

#[test]
fn generated_item_is_listed_by_its_macro_arguments() {
    let root = "//! x\nmod kinds;\npub use kinds::Kind;\n";
    let kinds = "//! x\nkinds! {\n    /// One.\n    One = \"1\",\n    Two = \"2\",\n}\n";
    let tree = Tree::of(&[
        ("crates/engine/kv/src/lib.rs", root),
        ("crates/engine/kv/src/kinds.rs", kinds),
    ]);
    let lines = &lists(&tree)["crates/kv"];
    let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    assert_eq!(
        lines,
        [
            "kv::Kind is made with kinds! One = \"1\"",
            "kv::Kind is made with kinds! Two = \"2\""
        ]
    );
}

#[test]
fn breaking_changes_are_reported_and_additions_are_not() {
    let listed = lists(&library(ENGINE));
    for (old, new, found) in [
        (
            "#[derive(Clone, Debug)]",
            "#[derive(Debug)]",
            "kv::Engine is Clone\n    is gone",
        ),
        (
            "pub name: String",
            "name: String",
            "kv::Engine.name: String\n    is gone",
        ),
        (
            "key: &[u8]",
            "key: &[u8], ts: u64",
            "is now: fn(&self, &[u8], u64) -> Result<Option<K>, Error> where K: Ord",
        ),
        ("Large(u64)", "Large(u32)", "is now: variant(u32)"),
        ("pub fn get", "fn get", "is gone"),
        (
            "impl<K: Ord>",
            "impl<K: Hash>",
            "is now: fn(&self, &[u8]) -> Result<Option<K>, Error> where K: Hash",
        ),
    ] {
        let broken = compare_with(&listed, &library(&ENGINE.replace(old, new))).broken;
        assert_eq!(broken.len(), 1, "{old}: {broken:?}");
        assert!(broken[0].ends_with(found), "{broken:?}");
    }
    let more = ENGINE
        .replace("fn private", "pub fn added")
        .replace("key: &[u8]", "name: &[u8]");
    assert_eq!(
        compare_with(&listed, &library(&more)).broken,
        Vec::<String>::new()
    );
}

#[test]
fn unlisted_item_fails_the_check_until_it_is_added() {
    let mut listed = lists(&library_of("pub fn get() {}"));
    let tree = library_of("pub fn get() {} pub fn put() {}");

    assert_eq!(
        problems_of(&listed, &tree, Mode::Check),
        [
            "docs/promises/crates/kv.txt: kv::put: fn()\n    is not listed: list it with `cargo xtask \
          promises`, or move it into `internal` if only the workspace needs it"
        ]
    );
    assert_eq!(problems_of(&listed, &tree, Mode::Add), [""; 0]);

    let updated = compare_with(&listed, &tree).updated_lists(&listed);
    listed.extend(updated);
    assert_eq!(problems_of(&listed, &tree, Mode::Check), [""; 0]);
}

#[test]
fn unlisted_flag_key_route_or_metric_fails_the_check() {
    for (list, line) in [
        ("flags", "tikv-ctl --all: switch"),
        ("settings", "tikv-server log.level"),
        ("http", "pd GET /health"),
        ("metrics", "tikv_up: gauge"),
    ] {
        let mut provided = Provided::default();
        provided
            .lines
            .insert(list.to_owned(), vec![Line::new(line.to_owned())]);
        let comparison = Comparison::of(&Lists::new(), &provided);

        let advice = "is not listed: list it with `cargo xtask promises`";
        let expected = format!("docs/promises/{list}.txt: {line}\n    {advice}");
        assert_eq!(comparison.problems(Mode::Check), [expected]);
        assert_eq!(comparison.problems(Mode::Add), [""; 0]);
    }
}

#[test]
fn list_without_a_source_is_broken() {
    let listed = Lists::from([(
        "flags".to_owned(),
        BTreeSet::from(["tool --a: value".to_owned()]),
    )]);
    let found = Comparison::of(&listed, &Provided::default()).broken;
    assert_eq!(
        found,
        ["docs/promises/flags.txt: tool --a: value\n    is gone"]
    );
}
