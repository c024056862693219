//! Hidden items inside and outside `internal`.

use super::super::tests::{
    assert_fails_in_both_modes, compare_with, library_of, lists, problems_of,
};
use super::super::{Lists, Mode};
use super::LIST;
use crate::tree::Tree;

const STORE: &str = "pub struct Store { id: u64 }";

fn store_with(items: &str) -> Tree {
    library_of(&format!("{STORE} {items}"))
}

#[test]
fn hidden_item_outside_internal_needs_a_line_by_hand() {
    for (items, entry) in [
        ("#[doc(hidden)] pub fn tick() {}", "kv::tick"),
        (
            "#[doc(hidden)] pub mod hooks { pub fn tick() {} }",
            "kv::hooks",
        ),
        (
            "mod a { #[doc(hidden)] pub struct Tick; } pub use a::Tick;",
            "kv::Tick",
        ),
        (
            "mod a { pub struct Tick; } #[doc(hidden)] pub use a::Tick;",
            "kv::Tick",
        ),
        (
            "mod a { pub struct Tick; } #[doc(hidden)] pub use a::*;",
            "kv::Tick",
        ),
        (
            "impl Store { #[doc(hidden)] pub fn tick() {} }",
            "kv::Store::tick",
        ),
        (
            "#[doc(hidden)] impl Store { pub fn tick() {} }",
            "kv::Store::tick",
        ),
        (
            "pub trait Run { #[doc(hidden)] fn tick() {} }",
            "kv::Run::tick",
        ),
        (
            "pub struct Peer { id: u8, #[doc(hidden)] pub term: u8 }",
            "kv::Peer.term",
        ),
        (
            "pub mod a { #[doc(hidden)] pub mod internal {} }",
            "kv::a::internal",
        ),
    ] {
        let mut listed = lists(&store_with(""));
        let tree = store_with(items);

        assert_fails_in_both_modes(&listed, &tree, &format!("hidden.txt: {entry}\n"));

        listed.insert(LIST.to_owned(), [entry.to_owned()].into());
        assert_eq!(problems_of(&listed, &tree, Mode::Add), [""; 0], "{items}");
    }
}

#[test]
fn internal_items_and_deprecated_aliases_need_no_line() {
    let listed = lists(&store_with(""));

    for items in [
        "#[doc(hidden)] pub mod internal { pub enum Tick { Raft } #[doc(hidden)] pub fn tick() {} }",
        "mod a { pub struct Tick; impl Tick { #[doc(hidden)] pub fn new() {} } }
         #[doc(hidden)] pub mod internal { pub use crate::a::Tick; }",
        "#[doc(hidden)] pub mod internal { pub trait Tick {} impl Tick for crate::Store {} }",
        "#[doc(hidden)] #[deprecated] pub use Store as Node;",
        "impl Store { #[doc(hidden)] #[deprecated] pub fn tick() {} }",
    ] {
        let problems = problems_of(&listed, &store_with(items), Mode::Check);
        assert_eq!(problems, [""; 0], "{items}");
    }
}

#[test]
fn internal_module_that_is_not_hidden_is_public() {
    let listed = lists(&store_with(""));

    let tree = store_with("pub mod internal { pub fn tick() {} }");
    let problems = problems_of(&listed, &tree, Mode::Check).join("\n");
    assert!(problems.contains("kv::internal::tick: fn()"), "{problems}");
}

#[test]
fn test_crates_may_hide_items() {
    let library = "#[doc(hidden)] pub fn tick() {}";
    let tree = Tree::of(&[("crates/testing/fixture/src/lib.rs", library)]);

    assert_eq!(problems_of(&Lists::new(), &tree, Mode::Check), [""; 0]);
}

#[test]
fn entry_of_a_removed_item_is_dropped() {
    let before = store_with("#[doc(hidden)] pub fn tick() {} #[doc(hidden)] pub fn tock() {}");
    let after = store_with("#[doc(hidden)] pub fn tock() {}");
    let listed = lists(&before);

    let problems = problems_of(&listed, &after, Mode::Check).join("\n");
    assert!(problems.contains("hidden.txt: kv::tick\n"), "{problems}");
    assert_eq!(problems_of(&listed, &after, Mode::Add), [""; 0]);

    let updated = compare_with(&listed, &after).updated_lists(&listed);
    assert_eq!(updated[LIST], ["kv::tock".to_owned()].into());
}
