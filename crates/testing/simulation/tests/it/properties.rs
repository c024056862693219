//! Checks that the files, functions and fail points named in `PROPERTIES.md` exist.

use std::fs;
use std::path::Path;

use crate::failpoints;

#[test]
fn names_in_the_properties_table_exist() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let table = fs::read_to_string(crates.join("testing/simulation/PROPERTIES.md")).unwrap();
    let mut mutants = 0;
    let is_property = |line: &&str| line.starts_with("| T") || line.starts_with("| I");
    for row in table.lines().filter(is_property) {
        let mut file = String::new();
        for name in row.split('`').skip(1).step_by(2) {
            if name.contains('/') {
                let found = fs::read_to_string(crates.join(name));
                file = found.unwrap_or_else(|error| panic!("{name}: {error}"));
            } else if failpoints::mutants().any(|(_, point, _)| point == name) {
                mutants += 1;
            } else {
                let function = format!("fn {name}(");
                assert!(file.contains(&function), "{name} does not exist: {row}");
            }
        }
    }
    assert!(
        mutants >= failpoints::mutants().count(),
        "a mutant is missing from the table"
    );
}
