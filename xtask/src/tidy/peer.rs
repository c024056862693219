//! `Peer` only routes: its methods stay few, and its parts keep their fields to themselves.

use syn::{Item, Visibility};

use super::Finding;
use super::code::{block_lines, code_only};
use crate::tree::Tree;

const SOURCES: &str = "crates/raft/raftstore/src/";
const DEFINITION: &str = "crates/raft/raftstore/src/peer/mod.rs";

/// The lines of code in all `impl` blocks of `Peer`.
const IMPL_LINES: usize = 2000;

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let parts = part_names(tree.get(DEFINITION).unwrap_or_default());
    let mut findings = Vec::new();
    let mut impl_lines = 0;

    for (path, text) in tree.rust().filter(|(path, _)| path.starts_with(SOURCES)) {
        let code = code_only(text);
        let blocks = code.match_indices("> Peer<L> {");
        impl_lines += blocks
            .filter_map(|(start, _)| block_lines(&code[start..]))
            .sum::<usize>();

        for part in structs_with_visible_fields(text).filter(|name| parts.contains(name)) {
            let message = format!("{part} is a part of Peer: make its fields private");
            findings.push(Finding::new(path, message));
        }
    }

    if impl_lines > IMPL_LINES {
        let message = format!(
            "the methods of Peer have {impl_lines} lines, more than {IMPL_LINES}: move rules into \
             its parts"
        );
        findings.push(Finding::new(DEFINITION, message));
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

/// Returns the names of the types of the fields of `Peer`.
fn part_names(definition: &str) -> Vec<String> {
    let peer = structs(definition).filter(|item| item.ident == "Peer");

    peer.flat_map(|peer| peer.fields)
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
            (DEFINITION, "pub struct Peer<L> { lease: Lease }"),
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
}
