//! `Peer` and `Store` only route: their methods stay few, and their parts keep their fields to
//! themselves.

use syn::{Item, Visibility};

use super::Finding;
use super::code::{block_lines, code_only};
use crate::tree::Tree;

const SOURCES: &str = "crates/raft/raftstore/src/";

/// A struct whose methods pass its input on to its fields.
struct Router {
    name: &'static str,
    /// The directory with its parts, whose `mod.rs` defines it.
    directory: &'static str,
    /// How the first line of each of its `impl` blocks ends.
    impl_header: &'static str,
    /// The lines of code in all those blocks.
    impl_lines_max: usize,
}

const ROUTERS: [Router; 2] = [
    Router {
        name: "Peer",
        directory: "crates/raft/raftstore/src/peer/",
        impl_header: "> Peer<L> {",
        impl_lines_max: 2000,
    },
    Router {
        name: "Store",
        directory: "crates/raft/raftstore/src/store/",
        impl_header: "> Store<E, L> {",
        impl_lines_max: 1100,
    },
];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    ROUTERS
        .iter()
        .flat_map(|router| check_router(tree, router))
        .collect()
}

fn check_router(tree: &Tree, router: &Router) -> Vec<Finding> {
    let name = router.name;
    let definition = format!("{}mod.rs", router.directory);
    let parts = part_names(name, tree.get(&definition).unwrap_or_default());

    let mut findings = Vec::new();
    let mut impl_lines = 0;
    for (path, text) in tree.rust().filter(|(path, _)| path.starts_with(SOURCES)) {
        let code = code_only(text);
        let blocks = code.match_indices(router.impl_header);
        impl_lines += blocks
            .filter_map(|(start, _)| block_lines(&code[start..]))
            .sum::<usize>();

        if !path.starts_with(router.directory) {
            continue;
        }
        for part in structs_with_visible_fields(text).filter(|part| parts.contains(part)) {
            let message = format!("{part} is a part of {name}: make its fields private");
            findings.push(Finding::new(path, message));
        }
    }

    let lines_max = router.impl_lines_max;
    if impl_lines > lines_max {
        let message = format!(
            "the methods of {name} have {impl_lines} lines, more than {lines_max}: move rules \
             into its parts"
        );
        findings.push(Finding::new(&definition, message));
    }
    findings
}

fn structs(text: &str) -> impl Iterator<Item = syn::ItemStruct> {
    let items = syn::parse_file(text).map_or(Vec::new(), |file| file.items);

    items.into_iter().filter_map(|item| match item {
        Item::Struct(item) => Some(item),
        _ => None,
    })
}

/// Returns the names of the types of the fields of the struct `name`.
fn part_names(name: &str, definition: &str) -> Vec<String> {
    structs(definition)
        .filter(|item| item.ident == name)
        .flat_map(|item| item.fields)
        .filter_map(|field| match field.ty {
            syn::Type::Path(path) => Some(path.path.segments.last()?.ident.to_string()),
            _ => None,
        })
        .collect()
}

fn structs_with_visible_fields(text: &str) -> impl Iterator<Item = String> {
    let is_visible = |field: &syn::Field| !matches!(field.vis, Visibility::Inherited);

    structs(text)
        .filter(move |item| item.fields.iter().any(is_visible))
        .map(|item| item.ident.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings_with(text: &str) -> usize {
        let tree = Tree::of(&[
            (
                "crates/raft/raftstore/src/peer/mod.rs",
                "pub struct Peer<L> { lease: Lease }",
            ),
            ("crates/raft/raftstore/src/peer/lease.rs", text),
        ]);

        check(&tree).len()
    }

    #[test]
    fn visible_field_of_a_part_is_found() {
        assert_eq!(findings_with("struct Lease { until: u64 }"), 0);
        assert_eq!(findings_with("struct Facts { pub term: u64 }"), 0);
        assert_eq!(findings_with("struct Lease { pub(super) until: u64 }"), 1);
    }

    #[test]
    fn all_impl_blocks_count_together() {
        let block = |lines: usize| {
            let methods = "fn a() {}\n\n".repeat(lines - 2);
            format!("impl<L: RaftLog> Peer<L> {{\n{methods}}}\n")
        };

        assert_eq!(findings_with(&(block(1000) + &block(1000))), 0);
        assert_eq!(findings_with(&(block(1000) + &block(1001))), 1);
    }

    #[test]
    fn store_has_a_limit_of_its_own() {
        let methods = "fn a() {}\n".repeat(1099);

        assert_eq!(
            findings_with(&format!("impl<E, L> Store<E, L> {{\n{methods}}}\n")),
            1
        );
    }
}
