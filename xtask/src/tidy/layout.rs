//! The layout of the repository: its top level, and each crate's directory, README and root file.

use std::collections::BTreeSet;

use super::Finding;
use super::graph::{Graph, Layer, Member};
use crate::tree::{TESTING, Tree, split_subsystem};

/// The allowed top-level entries, besides dot files.
const TOP: &[&str] = &[
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "README.md",
    "SECURITY.md",
    "clippy.toml",
    "crates",
    "deny.toml",
    "docs",
    "rust-toolchain.toml",
    "rustfmt.toml",
    "scripts",
    "xtask",
];

/// The topics of a crate's README, in order.
const TOPICS: &[&str] = &[
    "Purpose",
    "Dependencies",
    "Entry points",
    "Invariants",
    "Tests",
];

/// The attribute that makes the README the crate documentation.
const README_IS_DOC: &str = "#![doc = include_str!(\"../README.md\")]";

pub(super) fn check(tree: &Tree, graph: &Graph) -> Vec<Finding> {
    let mut findings = top_level(tree);
    for (name, member) in graph.members() {
        let directory = &member.directory;
        if let Some(problem) = misplacement(name, member) {
            findings.push(Finding::new(directory, problem));
        }

        readme(tree, directory, &mut findings);
        let roots = ["src/lib.rs", "src/main.rs"].map(|root| format!("{directory}/{root}"));
        let mut roots = roots
            .iter()
            .filter_map(|root| Some((root, tree.get(root)?)));
        if let Some((root, text)) = roots.next()
            && !text.lines().any(|line| line == README_IS_DOC)
        {
            let message =
                format!("show the README as the crate's documentation: `{README_IS_DOC}`");
            findings.push(Finding::new(root, message));
        }
        integration_tests(tree, directory, &mut findings);
        doctests(tree, directory, &mut findings);
        unit_tests(tree, directory, &mut findings);
    }
    findings
}

/// Returns why the crate `name` is in the wrong directory, if it is.
fn misplacement(name: &str, member: &Member) -> Option<String> {
    let directory = &member.directory;
    if !directory.starts_with("crates/") {
        return None;
    }

    let is_test_crate = member.layer == Some(Layer::Test);
    let is_in_testing = directory.starts_with(TESTING);
    let has_its_name = split_subsystem(directory).is_some_and(|(_, folder)| folder == name);
    if has_its_name && is_test_crate == is_in_testing {
        return None;
    }

    let subsystem = if is_test_crate {
        "testing"
    } else {
        "<subsystem>"
    };
    Some(format!(
        "holds {name}, which belongs in crates/{subsystem}/{name}"
    ))
}

fn top_level(tree: &Tree) -> Vec<Finding> {
    let entries: BTreeSet<&str> = tree
        .files()
        .map(|(path, _)| path.split('/').next().unwrap_or(path))
        .collect();
    entries
        .into_iter()
        .filter(|entry| !entry.starts_with('.') && !TOP.contains(entry))
        .map(|entry| Finding::new(entry, "does not belong at the top"))
        .collect()
}

/// Checks the topics of a README. A topic is a heading or a bold word at the start of a line.
fn readme(tree: &Tree, directory: &str, findings: &mut Vec<Finding>) {
    let path = format!("{directory}/README.md");
    let Some(text) = tree.get(&path) else {
        findings.push(Finding::new(path, "every crate needs a README"));
        return;
    };
    let mut from = 0;
    for topic in TOPICS {
        let forms = [format!("\n## {topic}\n"), format!("\n**{topic}.**")];
        match forms
            .iter()
            .filter_map(|form| text[from..].find(form.as_str()))
            .min()
        {
            Some(at) => from += at,
            None => {
                let message = format!("`{topic}` is missing, or not in the usual order");
                findings.push(Finding::new(path, message));
                return;
            }
        }
    }
}

/// Allows one integration test binary per crate, because each one has to be linked.
fn integration_tests(tree: &Tree, directory: &str, findings: &mut Vec<Finding>) {
    let prefix = format!("{directory}/tests/");
    for (path, _) in tree.rust() {
        if path
            .strip_prefix(&prefix)
            .is_some_and(|rest| !rest.contains('/'))
        {
            findings.push(Finding::new(
                path,
                "tests of the public API go to tests/it/",
            ));
        }
    }
}

/// Reports a unit test that never runs. A target without any sets `test = false`, so that cargo
/// does not compile it a second time.
fn unit_tests(tree: &Tree, directory: &str, findings: &mut Vec<Finding>) {
    let manifest = tree.get(&format!("{directory}/Cargo.toml"));
    let Some(Ok(manifest)) = manifest.map(str::parse::<toml::Table>) else {
        return;
    };
    let sources = format!("{directory}/src/");

    for (path, text) in tree.rust() {
        let target = match path.strip_prefix(&sources) {
            Some("main.rs") => manifest.get("bin").and_then(|binaries| binaries.get(0)),
            Some(_) => manifest.get("lib"),
            None => continue,
        };

        let is_tested = target.and_then(|target| target.get("test")?.as_bool());
        if is_tested == Some(false) && text.contains("#[cfg(test)]") {
            let message = "has unit tests: remove `test = false` from the crate's manifest";
            findings.push(Finding::new(path, message));
        }
    }
}

/// Reports a Rust example that no test runs. A crate without examples sets `doctest = false`,
/// because rustdoc takes a second per crate to find none.
fn doctests(tree: &Tree, directory: &str, findings: &mut Vec<Finding>) {
    let manifest = tree.get(&format!("{directory}/Cargo.toml"));
    if !manifest.is_some_and(|text| text.lines().any(|line| line == "doctest = false")) {
        return;
    }
    let (readme, sources) = (
        format!("{directory}/README.md"),
        format!("{directory}/src/"),
    );
    let files = tree.files();
    for (path, text) in files.filter(|(path, _)| *path == readme || path.starts_with(&sources)) {
        let lines = text
            .lines()
            .map(|line| line.trim_start_matches([' ', '/', '!']));
        let mut opening = lines.filter_map(|line| line.strip_prefix("```")).step_by(2);
        let is_rust = |info: &str| {
            let language = info.split(',').next().unwrap_or_default();
            ["", "rust", "no_run", "should_panic", "compile_fail"].contains(&language)
        };
        if opening.any(is_rust) {
            let message = "has a Rust example: remove `doctest = false` from the crate's manifest";
            findings.push(Finding::new(path, message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const README: &str = "# kv\n\n**Purpose.** x\n\n**Dependencies.** x\n\n**Entry points.** x\n\n\
                          **Invariants.**\n- x\n\n**Tests.** x\n";
    const ROOT: &str = "#![doc = include_str!(\"../README.md\")]\n";

    fn found(files: &[(&str, &str)]) -> Vec<String> {
        let graph = Graph::of(&[("kv", Layer::Level(3))], &[]);
        let findings = check(&Tree::of(files), &graph);
        findings.into_iter().map(|finding| finding.place).collect()
    }

    #[test]
    fn conforming_crate_is_accepted() {
        let files = [
            ("crates/base/kv/README.md", README),
            ("crates/base/kv/src/lib.rs", ROOT),
            ("crates/base/kv/tests/it/main.rs", ""),
            (".gitignore", ""),
            ("Cargo.toml", ""),
        ];
        assert!(found(&files).is_empty());
        let headings = README.replace("**Tests.** x", "## Tests\nx");
        assert!(found(&[("crates/base/kv/README.md", &headings)]).is_empty());
    }

    #[test]
    fn unknown_top_level_entries_are_found() {
        let files = [
            ("crates/base/kv/README.md", README),
            ("notes.txt", ""),
            ("src/main.rs", ""),
        ];
        assert_eq!(found(&files), ["notes.txt", "src"]);
    }

    #[test]
    fn a_readme_without_a_topic_is_found() {
        assert_eq!(found(&[]), ["crates/base/kv/README.md"]);
        for topic in TOPICS {
            let text = README.replace(&format!("**{topic}.**"), "x");
            assert_eq!(
                found(&[("crates/base/kv/README.md", &text)]).len(),
                1,
                "{topic}"
            );
        }
    }

    #[test]
    fn a_root_that_hides_the_readme_is_found() {
        let files = [
            ("crates/base/kv/README.md", README),
            ("crates/base/kv/src/lib.rs", "//! x\n"),
        ];
        assert_eq!(found(&files), ["crates/base/kv/src/lib.rs"]);
    }

    #[test]
    fn a_second_integration_binary_is_found() {
        let files = [
            ("crates/base/kv/README.md", README),
            ("crates/base/kv/tests/more.rs", ""),
        ];
        assert_eq!(found(&files), ["crates/base/kv/tests/more.rs"]);
    }

    #[test]
    fn example_in_a_crate_without_doctests_is_found() {
        let found_with = |manifest, source| {
            found(&[
                ("crates/base/kv/README.md", README),
                ("crates/base/kv/Cargo.toml", manifest),
                ("crates/base/kv/src/a.rs", source),
            ])
        };
        let (example, disabled) = ("/// ```\n/// f();\n/// ```\n", "[lib]\ndoctest = false\n");
        assert_eq!(found_with(disabled, example), ["crates/base/kv/src/a.rs"]);
        assert!(found_with("", example).is_empty());
        assert!(found_with(disabled, "//! ```text\n//! x\n//! ```\n").is_empty());
    }

    #[test]
    fn crate_belongs_in_a_folder_of_its_name_within_a_subsystem() {
        let is_misplaced = |directory: &str, layer| {
            let member = Member {
                directory: directory.into(),
                layer: Some(layer),
            };
            misplacement("kv", &member).is_some()
        };
        let product = Layer::Level(3);

        assert!(!is_misplaced("crates/engine/kv", product));
        assert!(!is_misplaced("crates/testing/kv", Layer::Test));

        assert!(is_misplaced("crates/engine/store", product));
        assert!(is_misplaced("crates/kv", product));
        assert!(is_misplaced("crates/testing/kv", product));
        assert!(is_misplaced("crates/engine/kv", Layer::Test));
    }

    #[test]
    fn unit_test_of_an_untested_target_is_reported() {
        let reported = |manifest, path| {
            let files = [
                ("crates/base/kv/Cargo.toml", manifest),
                (path, "#[cfg(test)]"),
            ];
            let mut findings = Vec::new();
            unit_tests(&Tree::of(&files), "crates/base/kv", &mut findings);
            findings.len()
        };

        assert_eq!(
            reported("[lib]\ntest = false", "crates/base/kv/src/a.rs"),
            1
        );
        assert_eq!(
            reported("[[bin]]\ntest = false", "crates/base/kv/src/main.rs"),
            1
        );
        assert_eq!(
            reported("[[bin]]\ntest = false", "crates/base/kv/src/a.rs"),
            0
        );
    }
}
