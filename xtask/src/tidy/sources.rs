//! Rules for single Rust files: the header, banned constructs and the file name.

use super::Finding;
use super::code::code_only;
use crate::tree::Tree;

/// Constructs that must not be committed, and what to do instead.
const BANNED: &[(&str, &str)] = &[
    ("todo!", "finish it"),
    (
        "unimplemented!",
        "finish it, or return an error that a caller can act on",
    ),
    (
        "#[ignore",
        "a test that does not run proves nothing: repair or delete it",
    ),
    (
        "#[should_panic",
        "catch the panic and assert on it, or test the checked condition",
    ),
    ("#[deprecated", "rename the item, and change its callers"),
    ("#[doc(hidden)]", "document the item, or make it private"),
    (
        "mod internal",
        "export the items from the root of the crate",
    ),
];

/// File and directory names that do not describe their contents.
const VAGUE_NAMES: &[&str] = &[
    "util", "utils", "common", "commons", "helper", "helpers", "misc",
];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (path, text) in tree.rust() {
        // A crate root needs a header too: the README describes the crate, not the limits of this
        // file.
        if !text.starts_with("//! ") {
            findings.push(Finding::new(
                path,
                "begin with `//!`: the purpose and the invariants of the file",
            ));
        }
        let code = code_only(text);
        for (index, line) in code.lines().enumerate() {
            for (word, advice) in BANNED {
                if line.contains(word) {
                    let place = format!("{path}:{}", index + 1);
                    findings.push(Finding::new(place, format!("{word}: {advice}")));
                }
            }
        }
        let is_vague = path.trim_end_matches(".rs").split('/').any(|part| {
            part.split(['_', '-'])
                .any(|word| VAGUE_NAMES.contains(&word))
        });
        if is_vague {
            findings.push(Finding::new(path, "name the file after its contents"));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> Vec<String> {
        let findings = check(&Tree::of(&[(path, text)]));
        findings
            .into_iter()
            .map(|finding| format!("{} {}", finding.place, finding.message))
            .collect()
    }

    #[test]
    fn an_ordinary_file_is_fine() {
        let text = "//! Words.\n// todo!() and #[ignore] in a comment\nfn f() { g(\"todo!\") }\n";
        assert!(found("crates/a/src/lib.rs", text).is_empty());
        let root = "//! Words.\n#![doc = include_str!(\"../README.md\")]\n";
        assert!(found("crates/a/src/lib.rs", root).is_empty());
        assert!(found("crates/a/src/commonly_used.rs", "//! x\n").is_empty());
    }

    #[test]
    fn a_missing_header_is_found() {
        let only_the_readme = "#![doc = include_str!(\"../README.md\")]\n";
        let after_it = "#![doc = include_str!(\"../README.md\")]\n//! late\n";
        for text in [
            "use a;\n",
            "// x\n//! late\n",
            "",
            "//!\n",
            only_the_readme,
            after_it,
        ] {
            assert_eq!(found("crates/a/src/b.rs", text).len(), 1, "{text:?}");
        }
    }

    #[test]
    fn each_banned_word_is_found_with_its_line() {
        for (word, _) in BANNED {
            let text = format!("//! x\n\n    {word}\n");
            let found = found("crates/a/src/b.rs", &text);
            assert_eq!(found.len(), 1, "{word}");
            assert!(found[0].starts_with("crates/a/src/b.rs:3 "), "{found:?}");
        }
    }

    #[test]
    fn vague_file_or_directory_name_is_found() {
        for path in [
            "a/src/util.rs",
            "a/src/common/x.rs",
            "a/tests/it/test_helpers.rs",
        ] {
            assert_eq!(found(path, "//! x\n").len(), 1, "{path}");
        }
    }
}
