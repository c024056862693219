//! Renames and moves that keep the listed API, and similar changes that break it.

use super::super::tests::{compare_with, lists};
use super::super::{Comparison, Lists};
use crate::tree::Tree;

const PLAN_BEFORE: &str = "
pub struct Map<T> { pub size: T }
impl<T> Map<T> { pub fn count(&self) -> Kind {} }
pub enum Kind { Small }
pub struct Other;
pub mod steps { pub trait Run { fn run(&self, kind: crate::Kind); } }
";

const PLAN_AFTER: &str = "
pub struct View<T> { pub size: T }
impl<T> View<T> { pub fn len(&self) -> Size {} }
pub enum Size { Small }
pub struct Other;
pub mod operators {
    pub trait Execute { fn run(&self, size: crate::Size); }
    #[doc(hidden)] #[deprecated] pub use Execute as Run;
}
mod deprecated {
    use crate::{Size, View};
    #[doc(hidden)] #[deprecated] pub type Map<T> = View<T>;
    #[doc(hidden)] #[deprecated] pub use Size as Kind;
    #[doc(hidden)] #[deprecated] pub use crate::operators as steps;
    impl<T> View<T> { #[doc(hidden)] #[deprecated] pub fn count(&self) -> Size {} }
}
pub use deprecated::*;
";

const USER_BEFORE: &str = "
pub use plan::Kind;
pub struct Node;
impl plan::steps::Run for Node {}
pub fn start(map: &plan::Map<u8>, run: impl plan::steps::Run) {}
";

const USER_AFTER: &str = "
pub use plan::Size as Kind;
pub struct Node;
impl plan::operators::Execute for Node {}
pub fn start(view: &plan::View<u8>, run: impl plan::operators::Execute) {}
";

fn tree(plan: &str, user: &str) -> Tree {
    Tree::of(&[
        ("crates/base/plan/src/lib.rs", plan),
        ("crates/base/user/src/lib.rs", user),
    ])
}

fn after_rename(plan: &str, user: &str) -> Comparison {
    let mut listed = lists(&tree(PLAN_BEFORE, USER_BEFORE));
    let user_lines = listed.get_mut("crates/user").unwrap();
    user_lines.insert("user::Kind: use plan::Kind".to_owned());
    compare_with(&listed, &tree(plan, user))
}

fn flatten(lists: Lists) -> Vec<String> {
    lists.into_values().flatten().collect()
}

#[test]
fn rename_with_aliases_holds_and_adds_only_the_new_names() {
    let Comparison { broken, new, .. } = after_rename(PLAN_AFTER, USER_AFTER);
    assert_eq!(broken, [""; 0]);
    assert_eq!(
        flatten(new),
        [
            "plan::Size: enum",
            "plan::View: struct<T>",
            "plan::View::len: fn(&self) -> Size",
            "plan::operators: mod",
            "plan::operators::Execute: trait",
        ]
    );
}

#[test]
fn real_break_behind_an_alias_is_reported() {
    for (old, new, expected) in [
        (
            "pub type Map<T> = View<T>;",
            "type Map<T> = View<T>;",
            "plan::Map: struct<T>",
        ),
        ("Map<T> = View<T>", "Map<T> = View<u8>", "plan::Map.size: T"),
        ("Map<T> = View<T>", "Map = crate::Other", "user::start: "),
        ("pub size: T", "size: T", "plan::Map.size: T"),
        (
            "pub fn count(&self) -> Size",
            "fn count(&self) -> Size",
            "plan::Map::count: ",
        ),
        (
            "count(&self) -> Size",
            "count(&self) -> crate::Other",
            "plan::Map::count: ",
        ),
        (
            "count(&self) -> Size",
            "count(&self) -> Vec<Size>",
            "plan::Map::count: ",
        ),
        ("{ Small }", "{ Tiny }", "plan::Kind::Small: variant"),
        (
            "pub use Execute as Run",
            "use Execute as Run",
            "user::Node is Run",
        ),
        (
            "operators as steps",
            "operators as stages",
            "plan::steps: mod",
        ),
        ("&plan::View<u8>", "&plan::Other<u8>", "user::start: "),
        ("&plan::View<u8>", "&external::View<u8>", "user::start: "),
        ("plan::Size as Kind", "plan::Size", "user::Kind: enum"),
    ] {
        let (plan, user) = (PLAN_AFTER.replace(old, new), USER_AFTER.replace(old, new));
        let broken = after_rename(&plan, &user).broken;
        let is_reported = broken.iter().any(|line| line.contains(expected));
        assert!(is_reported, "{new}: {broken:?}");
    }
}

#[test]
fn item_moved_to_another_crate_holds_only_while_it_is_re_exported() {
    let listed = lists(&Tree::of(&[
        (
            "crates/pd/pd/src/lib.rs",
            "pub enum Error { Io }
             pub mod ids { pub struct Id; impl Id { pub fn next() -> crate::Error {} } }
             pub mod etcd { pub fn put(id: crate::ids::Id) -> crate::Error {} }",
        ),
        (
            "crates/node/server/src/lib.rs",
            "pub fn start() -> pd::Error {}",
        ),
    ]));
    let split = |pd: &str| {
        let tree = Tree::of(&[
            ("crates/pd/pd/src/lib.rs", pd),
            (
                "crates/pd/pd_core/src/lib.rs",
                "pub enum Error { Io }
                 pub mod ids { pub struct Id; impl Id { pub fn next() -> crate::Error {} } }",
            ),
            (
                "crates/pd/pd_etcd/src/lib.rs",
                "pub fn put(id: pd_core::ids::Id) -> pd_core::Error {}",
            ),
            (
                "crates/node/server/src/lib.rs",
                "pub fn start() -> pd_core::Error {}",
            ),
        ]);
        compare_with(&listed, &tree)
    };
    for etcd in [
        "pub use pd_etcd as etcd;",
        "pub mod etcd { pub use pd_etcd::*; }",
    ] {
        let Comparison { broken, new, .. } =
            split(&format!("pub use pd_core::{{Error, ids}}; {etcd}"));
        assert_eq!(broken, [""; 0]);
        assert_eq!(
            new.keys().collect::<Vec<_>>(),
            ["crates/pd_core", "crates/pd_etcd"]
        );
        assert!(!new["crates/pd_core"].contains("pd_core::Error::Io: variant"));
    }
    let copied = split("pub use pd_core::ids; pub use pd_etcd as etcd; pub enum Error { Io }");
    assert!(
        copied
            .broken
            .iter()
            .any(|line| line.contains("server::start"))
    );
    assert!(
        copied
            .broken
            .iter()
            .any(|line| line.contains("pd::etcd::put"))
    );
}

#[test]
fn hidden_items_and_test_crates_are_checked_but_not_added() {
    let library = "
        pub struct Open { #[doc(hidden)] pub field: u8 }
        impl Open { #[doc(hidden)] pub fn method() {} }
        impl inner::Hook for Open {}
        #[doc(hidden)] pub mod internal { pub fn call() {} }
        mod inner { #[doc(hidden)] pub trait Hook {} }
        pub use inner::Hook;";
    let tree = |fixture| {
        Tree::of(&[
            ("crates/engine/kv/src/lib.rs", library),
            ("crates/testing/fixture/src/lib.rs", fixture),
        ])
    };
    assert_eq!(
        flatten(lists(&tree("pub fn set_up() {}"))),
        [
            "kv::Open is exhaustive { field }",
            "kv::Open: struct",
            // The list `hidden`, which has no signatures.
            "kv::Hook",
            "kv::Open.field",
            "kv::Open::method",
        ]
    );
    let listed = Lists::from([
        (
            "crates/kv".to_owned(),
            ["kv::internal::call: fn()".to_owned()].into(),
        ),
        (
            "crates/fixture".to_owned(),
            ["fixture::set_up: fn()".to_owned()].into(),
        ),
    ]);
    assert_eq!(
        compare_with(&listed, &tree("pub fn set_up() {}")).broken,
        [""; 0]
    );
    assert_eq!(compare_with(&listed, &tree("")).broken.len(), 1);
}

#[test]
fn future_may_be_imported_from_futures_or_std() {
    let tree = |path| {
        tree(
            &format!("use {path}::Future; pub fn get() -> impl Future {{}}"),
            "",
        )
    };
    let listed = lists(&tree("futures"));
    assert_eq!(compare_with(&listed, &tree("std::future")).broken, [""; 0]);
    assert_eq!(compare_with(&listed, &tree("other")).broken.len(), 1);
}
