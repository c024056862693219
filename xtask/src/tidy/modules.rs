//! Finds Rust files that no `mod` declares. Nothing compiles them, so their tests never run.

use super::Finding;
use crate::tree::Tree;

/// Appended to a directory, these name the files that can declare its modules.
const PARENT_SUFFIXES: [&str; 4] = [".rs", "/lib.rs", "/main.rs", "/mod.rs"];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();

    for (path, _) in tree.rust() {
        let Some((directory, module)) = module_of(path) else {
            continue;
        };

        let sources = parent_sources(tree, directory);
        if !sources.iter().any(|source| declares(source, module)) {
            let message = format!("is never compiled: add `mod {module};` to its parent");
            findings.push(Finding::new(path, message));
        }
    }
    findings
}

/// Returns the parent's directory and the name of the module at `path`, unless cargo finds the file
/// by itself.
fn module_of(path: &str) -> Option<(&str, &str)> {
    let is_in_module_tree = path.contains("/src/") || path.contains("/tests/it/");
    let stem = path.strip_suffix("/mod.rs").or(path.strip_suffix(".rs"))?;
    let (directory, module) = stem.rsplit_once('/')?;

    let is_root = matches!(module, "lib" | "main") || directory.ends_with("/src/bin");
    (is_in_module_tree && !is_root).then_some((directory, module))
}

/// Returns the contents of the files that can declare the modules in `directory`.
fn parent_sources<'a>(tree: &'a Tree, directory: &str) -> Vec<&'a str> {
    let paths = PARENT_SUFFIXES.map(|suffix| format!("{directory}{suffix}"));
    let sources = Vec::from_iter(paths.iter().filter_map(|path| tree.get(path)));

    match directory.rsplit_once('/') {
        // An inline module has a directory, but no file of its own.
        Some((outer_directory, _)) if sources.is_empty() => parent_sources(tree, outer_directory),
        _ => sources,
    }
}

fn declares(source: &str, module: &str) -> bool {
    let declaration = format!("mod {module};");
    let mut lines = source.lines().map(str::trim);

    lines.any(|line| line.ends_with(&declaration) && !line.starts_with("//"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undeclared_files_are_found() {
        let tree = Tree::of(&[
            ("crates/kv/build.rs", ""),
            ("crates/kv/src/lib.rs", "pub mod engine;"),
            (
                "crates/kv/src/engine.rs",
                "mod tests;\nmod inline {\n    mod scan;\n}",
            ),
            ("crates/kv/src/engine/inline/scan.rs", ""),
            ("crates/kv/src/engine/tests.rs", ""),
            ("crates/kv/src/local/mod.rs", ""),
            ("crates/kv/tests/it/main.rs", "// mod crash;"),
            ("crates/kv/tests/it/crash.rs", ""),
        ]);

        let places = Vec::from_iter(check(&tree).into_iter().map(|finding| finding.place));
        assert_eq!(
            places,
            ["crates/kv/src/local/mod.rs", "crates/kv/tests/it/crash.rs"]
        );
    }
}
