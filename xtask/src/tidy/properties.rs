//! The files and functions that the simulation's table of properties names exist.
//!
//! They are in many crates, so no crate's tests would notice when one is renamed.

use super::Finding;
use crate::tree::Tree;

const TABLE: &str = "crates/testing/simulation/PROPERTIES.md";
/// The file that lists the fail points of the mutants, which the table names too.
const MUTANTS: &str = "crates/testing/simulation/tests/it/failpoints.rs";

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let table = tree.get(TABLE).unwrap_or_default();
    let mutants = tree.get(MUTANTS).unwrap_or_default();
    let is_property = |line: &&str| line.starts_with("| T") || line.starts_with("| I");

    let mut findings = Vec::new();
    for row in table.lines().filter(is_property) {
        // A function is in the file that its row has named last.
        let mut file = "";

        for name in row.split('`').skip(1).step_by(2) {
            let exists = if name.contains('/') {
                file = tree.get(&format!("crates/{name}")).unwrap_or_default();
                !file.is_empty()
            } else {
                file.contains(&format!("fn {name}(")) || mutants.contains(&format!("\"{name}\""))
            };

            if !exists {
                findings.push(Finding::new(TABLE, format!("`{name}` does not exist")));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings_for(names: &str) -> usize {
        let tree = Tree::of(&[
            (TABLE, &format!("| T1 | {names} |")),
            (MUTANTS, "(\"kv_bug\", \"a mutant\")"),
            ("crates/kv/a.rs", "fn check() {}"),
            ("crates/kv/b.rs", "fn other() {}"),
        ]);

        check(&tree).len()
    }

    #[test]
    fn function_must_be_in_the_file_before_it() {
        assert_eq!(findings_for("`kv/a.rs` `check` | `kv_bug`"), 0);

        assert_eq!(findings_for("`kv/b.rs` `check`"), 1);
        assert_eq!(findings_for("`kv/c.rs`"), 1);
        assert_eq!(findings_for("`kv_other_bug`"), 1);
    }
}
