//! Changes that keep every listed member and still break a program, and similar ones that do not.

use super::super::Mode;
use super::super::tests::{assert_fails_in_both_modes, library_of, lists, problems_of};

const LIBRARY: &str = "
pub struct Range { pub start: u8, pub end: u8 }
pub struct Id(pub u64);
pub struct Unit;
pub struct Handle { pub name: u8, state: u8 }
#[non_exhaustive] pub struct Options { pub size: u8 }
pub enum Step { Stop, Move { to: u8 }, #[non_exhaustive] Split { at: u8 } }
#[non_exhaustive] pub enum Error { Io }
pub trait Engine { type Snapshot; fn write(&self); fn flush(&self) {} }
mod private { pub trait Sealed {} }
pub trait Format: private::Sealed { fn tag(); }
";

/// Returns `LIBRARY` with `old` replaced by `new`.
fn changed(old: &str, new: &str) -> crate::tree::Tree {
    assert_eq!(LIBRARY.matches(old).count(), 1, "{old}");
    library_of(&LIBRARY.replace(old, new))
}

#[test]
fn lists_state_the_members_of_what_cannot_grow() {
    let listed = lists(&library_of(LIBRARY));

    let lines = listed["crates/kv"].iter().map(String::as_str);
    let with_members: Vec<&str> = lines.filter(|line| line.ends_with('}')).collect();
    assert_eq!(
        with_members,
        [
            "kv::Engine requires { Snapshot, write }",
            "kv::Id is exhaustive { 0 }",
            "kv::Range is exhaustive { end, start }",
            "kv::Step is exhaustive { Move, Split, Stop }",
            "kv::Step::Move: variant { to: u8 }",
            "kv::Step::Split: non-exhaustive variant {}",
            "kv::Unit is exhaustive {}",
        ]
    );
}

#[test]
fn growth_of_an_exhaustive_type_fails() {
    const CLOSED: &str = "has gained a private field or `#[non_exhaustive]`";
    let listed = lists(&library_of(LIBRARY));

    for (old, new, expected) in [
        ("pub end: u8", "pub end: u8, pub cf: u8", "has gained cf"),
        (
            "pub end: u8",
            "pub end: u8, #[doc(hidden)] pub cf: u8",
            "has gained cf",
        ),
        ("pub end: u8", "pub end: u8, cf: u8", CLOSED),
        ("pub end: u8", "pub end: u8, pub(crate) cf: u8", CLOSED),
        ("(pub u64)", "(pub u64, pub u8)", "has gained 1"),
        ("Unit;", "Unit { pub size: u8 }", "has gained size"),
        ("Stop,", "Stop, Merge,", "has gained Merge"),
        ("Stop,", "Stop, #[doc(hidden)] Merge,", "has gained Merge"),
        (
            "to: u8",
            "to: u8, from: u8",
            "is now: variant { to: u8, from: u8 }",
        ),
    ] {
        assert_fails_in_both_modes(&listed, &changed(old, new), expected);
    }
}

#[test]
fn new_variant_of_a_generated_enum_fails() {
    let library = |attribute: &str, variants: &str| {
        library_of(&format!(
            "mod kinds {{
                 macro_rules! kinds {{
                     ($($kind:ident = $id:literal,)+) => {{ {attribute} pub enum Kind {{ $($kind,)+ }} }};
                 }}
                 kinds! {{ {variants} }}
             }}
             pub use kinds::Kind;"
        ))
    };

    let listed = lists(&library("", "Get = 1,"));
    assert_fails_in_both_modes(&listed, &library("", "Get = 1, Put = 2,"), "has gained Put");

    let listed = lists(&library("#[non_exhaustive]", "Get = 1,"));
    let grown = library("#[non_exhaustive]", "Get = 1, Put = 2,");
    assert_eq!(problems_of(&listed, &grown, Mode::Add), [""; 0]);
}

#[test]
fn adding_non_exhaustive_later_fails() {
    let listed = lists(&library_of(LIBRARY));

    for (item, expected) in [
        ("pub struct Range", "kv::Range is exhaustive"),
        ("pub enum Step", "kv::Step is exhaustive"),
        ("Move {", "is now: non-exhaustive variant {}"),
        ("Stop", "is now: non-exhaustive variant"),
    ] {
        let tree = changed(item, &format!("#[non_exhaustive] {item}"));
        assert_fails_in_both_modes(&listed, &tree, expected);
    }
}

#[test]
fn new_required_trait_member_fails() {
    let listed = lists(&library_of(LIBRARY));

    for (member, expected) in [
        ("fn sync(&self);", "has gained sync"),
        ("#[doc(hidden)] fn sync(&self);", "has gained sync"),
        ("type Batch;", "has gained Batch"),
        ("const NAME: u8;", "has gained NAME"),
    ] {
        let tree = changed("type Snapshot;", &format!("type Snapshot; {member}"));
        assert_fails_in_both_modes(&listed, &tree, expected);
    }
}

#[test]
fn field_of_a_non_exhaustive_variant_is_promised() {
    let listed = lists(&library_of(LIBRARY));

    let tree = changed("at: u8", "at: u64");
    assert_fails_in_both_modes(&listed, &tree, "kv::Step::Split.at: u8\n    is now: u64");
}

#[test]
fn compatible_growth_is_accepted() {
    let listed = lists(&library_of(LIBRARY));

    for (old, new) in [
        ("pub start: u8, pub end: u8", "pub end: u8, pub start: u8"),
        ("state: u8", "state: u8, pub id: u8"),
        ("pub size: u8", "pub size: u8, pub count: u8"),
        ("at: u8", "at: u8, count: u8"),
        ("{ Io }", "{ Io, Corrupt }"),
        ("type Snapshot;", "type Snapshot; fn sync(&self) {}"),
        ("fn write(&self);", "fn write(&self) {}"),
        ("fn tag();", "fn tag(); fn name();"),
    ] {
        let problems = problems_of(&listed, &changed(old, new), Mode::Add);
        assert_eq!(problems, [""; 0], "{new}");
    }
}

#[test]
fn new_exhaustive_type_needs_a_line_by_hand() {
    for (item, line) in [
        ("pub enum Side { Left }", "kv::Side is exhaustive { Left }"),
        (
            "pub struct Point { pub x: u8 }",
            "kv::Point is exhaustive { x }",
        ),
    ] {
        let mut listed = lists(&library_of(""));

        let tree = library_of(item);
        assert_fails_in_both_modes(&listed, &tree, line);

        let open = library_of(&format!("#[non_exhaustive] {item}"));
        assert_eq!(problems_of(&listed, &open, Mode::Add), [""; 0]);

        listed.insert("crates/kv".to_owned(), [line.to_owned()].into());
        assert_eq!(problems_of(&listed, &tree, Mode::Add), [""; 0]);
    }
}

#[test]
fn type_that_loses_its_last_private_field_needs_a_line_by_hand() {
    let listed = lists(&library_of(LIBRARY));

    let tree = changed(", state: u8", "");
    assert_fails_in_both_modes(&listed, &tree, "kv::Handle is exhaustive { name }");
}
