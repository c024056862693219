//! The checksums of the downstream crates.
//!
//! A downstream crate is a program written for one release. That it still compiles proves
//! compatibility only while it is unchanged, so the list `downstream` pins its Rust sources.

use std::collections::{BTreeMap, BTreeSet};

use crate::tree::{Tree, is_downstream_source, split_crate_path};

/// The name of the list of checksums.
pub(super) const LIST: &str = "downstream";

// The parameters of the 64-bit FNV-1a hash. The hasher of the standard library may change between
// Rust releases.
const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// Returns one line for each downstream crate: its name, and a hash of the names and contents of
/// its Rust files.
pub(super) fn checksums(tree: &Tree) -> BTreeSet<String> {
    let mut hashes = BTreeMap::new();

    for (path, text) in tree.files().filter(|(path, _)| is_downstream_source(path)) {
        let Some((name, file)) = split_crate_path(path) else {
            continue;
        };

        let hash = hashes.entry(name).or_insert(FNV_OFFSET_BASIS);
        for byte in format!("{file}\0{text}\0").bytes() {
            *hash = (*hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
        }
    }

    let lines = hashes
        .iter()
        .map(|(name, hash)| format!("{name}: {hash:016x}"));
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::super::Mode;
    use super::super::tests::{assert_fails_in_both_modes, lists, problems_of};
    use super::*;

    const ROOT: &str = "crates/testing/downstream_1/src/lib.rs";
    const SOURCE: &str = "fn run() {}";

    #[test]
    fn edited_extended_or_deleted_crate_fails() {
        let listed = lists(&Tree::of(&[(ROOT, SOURCE)]));
        let build_script = "crates/testing/downstream_1/build.rs";

        for files in [
            &[(ROOT, "fn run() { }")][..],
            &[(ROOT, SOURCE), (build_script, "")],
            &[],
        ] {
            assert_fails_in_both_modes(&listed, &Tree::of(files), "downstream.txt: downstream_1: ");
        }
    }

    #[test]
    fn manifest_and_other_crates_may_change() {
        let listed = lists(&Tree::of(&[(ROOT, SOURCE)]));

        let tree = Tree::of(&[
            (ROOT, SOURCE),
            ("crates/testing/downstream_1/Cargo.toml", "[package]"),
            ("crates/testing/fixture/src/lib.rs", SOURCE),
        ]);
        assert_eq!(problems_of(&listed, &tree, Mode::Check), [""; 0]);
    }
}
