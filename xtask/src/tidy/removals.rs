//! Product code removes files only through `data_files`, which checks that they are the server's.
//!
//! Clippy has one list of banned methods for all code. Tests remove files freely, and allowing the
//! lint there would allow sleeps and real clocks too.

use super::Finding;
use super::code::{code_only, product_part};
use crate::tree::{Tree, is_test_code};

const BANNED: [&str; 3] = ["remove_dir", "remove_dir_all", "remove_file"];

/// The beginnings of the paths that may use those functions.
const ALLOWED: [&str; 7] = [
    "crates/security/data_files/src/removal.rs",
    // Test code.
    "crates/engine/engine_traits/src/conformance/",
    "crates/testing/",
    // Their files are not among a server's data.
    "crates/backup/bulk/src/import/sort.rs",
    "crates/backup/external_storage/src/local.rs",
    "crates/base/logger/src/rotate.rs",
    "crates/bin/tikv-ctl/src/commands/cluster/playground/secure.rs",
];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();

    for (path, text) in tree.rust() {
        let is_allowed = ALLOWED.iter().any(|allowed| path.starts_with(allowed));
        if is_allowed || is_test_code(path) || !path.starts_with("crates/") {
            continue;
        }

        let code = code_only(text);
        for (line_number, line) in (1..).zip(product_part(&code)) {
            let mut words = line.split(|letter: char| !letter.is_alphanumeric() && letter != '_');

            if let Some(word) = words.find(|word| BANNED.contains(word)) {
                let message = format!("{word}: use data_files::Obsolete");
                findings.push(Finding::new(format!("{path}:{line_number}"), message));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(path: &str, text: &str) -> usize {
        check(&Tree::of(&[(path, text)])).len()
    }

    #[test]
    fn removal_is_reported_only_in_product_code() {
        let removal = "use std::fs::remove_dir_all as wipe;\n";
        assert_eq!(count("crates/engine/kv/src/a.rs", removal), 1);
        assert_eq!(count("crates/engine/kv/tests/it/a.rs", removal), 0);

        let unit_test = format!("#[cfg(test)]\nmod tests {{\n{removal}}}\n");
        assert_eq!(count("crates/engine/kv/src/a.rs", &unit_test), 0);
        assert_eq!(
            count("crates/engine/kv/src/a.rs", "fn remove_files() {}\n"),
            0
        );
    }
}
