//! Checks that `PROPERTIES.md` has every mutant. `cargo xtask tidy` checks the names in it.

use crate::failpoints;

const TABLE: &str = include_str!("../../PROPERTIES.md");

#[test]
fn every_mutant_is_in_the_table_of_properties() {
    for (_, fail_point, _) in failpoints::mutants() {
        let is_listed = TABLE.contains(&format!("`{fail_point}`"));

        assert!(is_listed, "{fail_point} is missing from the table");
    }
}
