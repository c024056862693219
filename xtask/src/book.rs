//! `cargo xtask book`: renders the manual with mdBook.
//!
//! The pages also link to files outside `docs`, such as examples. So the book's source is a copy of
//! all files that the index leads to, at their paths in the repository, and every link that `tidy`
//! accepts works in the book too. The table of contents is made from the index.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;

use crate::setup::Machine;
use crate::tree::Tree;
use crate::{markdown, process};

/// The package that CI installs.
pub(crate) const MDBOOK_PACKAGE: &str = "mdbook=0.5.2";

const FRONT_PAGE: &str = "README.md";
const INDEX: &str = "docs/README.md";

/// The default preprocessors would rename each README, but not the links to it.
const SETTINGS: &str = r#"
book.title = "Manual"
build.build-dir = "html"
build.create-missing = false
build.use-default-preprocessors = false
output.html.smart-punctuation = false
output.html.playground.runnable = false
"#;

/// Renders the book into the target directory.
pub(crate) fn book(machine: &Machine) -> anyhow::Result<()> {
    let mdbook = find_mdbook(machine)
        .context("mdbook is not installed; run `cargo install --locked mdbook`")?;

    let root = machine.target_directory().join("book");
    if root.exists() {
        fs::remove_dir_all(&root)?;
    }

    let tree = Tree::read(machine.repo())?;
    let source = root.join("src");
    for path in linked_files(&tree) {
        copy(&machine.repo().root().join(&path), &source.join(&path))
            .with_context(|| format!("failed to copy {path}, to which a page links"))?;
    }

    fs::write(source.join("SUMMARY.md"), table_of_contents(&tree))?;
    fs::write(root.join("book.toml"), SETTINGS)?;
    process::run(Command::new(mdbook).arg("build").arg(&root))?;

    println!("book: open {}", root.join("html/index.html").display());
    Ok(())
}

/// Like [`book`], but skips the rendering on a machine without mdBook.
pub(crate) fn book_if_installed(machine: &Machine) -> anyhow::Result<()> {
    if find_mdbook(machine).is_none() {
        println!("book: SKIPPED, because mdbook is not installed");
        return Ok(());
    }
    book(machine)
}

/// Returns the directory into which CI installs [`MDBOOK_PACKAGE`].
pub(crate) fn mdbook_prefix(machine: &Machine) -> PathBuf {
    machine.tools_directory().join("mdbook")
}

/// Returns the program that CI has installed, or else the user's.
pub(crate) fn find_mdbook(machine: &Machine) -> Option<PathBuf> {
    let installed = mdbook_prefix(machine).join("bin/mdbook");
    if installed.is_file() {
        return Some(installed);
    }
    process::find_program("mdbook")
}

/// Returns the index, the front page, and every file that their links lead to.
pub(crate) fn linked_files(tree: &Tree) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut unvisited = vec![FRONT_PAGE.to_owned(), INDEX.to_owned()];

    while let Some(path) = unvisited.pop() {
        if found.insert(path.clone()) && path.ends_with(".md") {
            let links = markdown::links(&path, tree.get(&path).unwrap_or_default());
            unvisited.extend(links.into_iter().filter_map(|link| link.path));
        }
    }
    found
}

/// Lists the pages of each section of the index, and then the other linked pages. mdBook renders
/// only the pages that are listed.
fn table_of_contents(tree: &Tree) -> String {
    let entry = |path: &str| {
        let title = markdown::headings(tree.get(path).unwrap_or_default()).next();
        format!("- [{}]({path})", title.unwrap_or(path))
    };

    let mut unlisted = linked_files(tree);
    unlisted.retain(|path| path.ends_with(".md") && path != FRONT_PAGE && path != INDEX);

    let mut lines = vec![
        format!("[Introduction]({FRONT_PAGE})"),
        format!("[Index]({INDEX})"),
    ];

    let index = tree.get(INDEX).unwrap_or_default();
    for section in index.split("\n## ").skip(1) {
        let title = section.lines().next().unwrap_or_default();
        lines.push(format!("# {title}"));

        for link in markdown::links(INDEX, section) {
            if let Some(path) = link.path.and_then(|path| unlisted.take(&path)) {
                lines.push(entry(&path));
            }
        }
    }

    lines.push("# Further pages".to_owned());
    lines.extend(unlisted.iter().map(|path| entry(path)));
    lines.join("\n")
}

fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    if let Some(directory) = to.parent() {
        fs::create_dir_all(directory)?;
    }
    fs::copy(from, to).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contents_follow_the_index_and_list_each_linked_page_once() {
        let index = "# Manual\n## Start\n[z](z.md) [a](a.md) [again](z.md#zones)";
        let tree = Tree::of(&[
            (INDEX, index),
            (
                "docs/z.md",
                "# Zones\n[code](../kv/a.rs) [kv](../kv/README.md)",
            ),
            ("docs/a.md", "# Alerts"),
            ("kv/README.md", "# kv"),
        ]);

        let expected = [
            "[Introduction](README.md)",
            "[Index](docs/README.md)",
            "# Start",
            "- [Zones](docs/z.md)",
            "- [Alerts](docs/a.md)",
            "# Further pages",
            "- [kv](kv/README.md)",
        ];
        assert_eq!(table_of_contents(&tree), expected.join("\n"));
        assert!(linked_files(&tree).contains("kv/a.rs"));
    }
}
