//! The documents agree with the tree: the code map lists the crates, links resolve, and ADRs are
//! numbered.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use super::graph::Graph;
use super::layers::WITHIN;
use crate::tree::{Tree, split_subsystem};
use crate::{book, markdown};

pub(super) const ARCHITECTURE: &str = "docs/ARCHITECTURE.md";

pub(super) fn check(tree: &Tree, graph: &Graph) -> Vec<Finding> {
    let mut findings = code_map(tree.get(ARCHITECTURE).unwrap_or_default(), graph);
    findings.extend(arrows(tree.get(ARCHITECTURE).unwrap_or_default(), WITHIN));
    findings.extend(links(tree));
    findings.extend(unreachable_pages(tree));
    findings.extend(adrs(tree));
    findings
}

/// Where the code map puts a crate.
struct MapEntry<'t> {
    subsystem: &'t str,
    layer: &'t str,
}

/// Reads the code map: for each subsystem, a heading with its folder and a table with the rows
/// (layer, crate, description).
fn read_code_map(text: &str) -> BTreeMap<&str, MapEntry<'_>> {
    let mut entries = BTreeMap::new();
    let mut subsystem = "";

    for line in text.lines() {
        if let Some(heading) = line.strip_prefix("### ") {
            subsystem = heading.trim_matches(['`', '/']);
        }

        let cells = Vec::from_iter(line.split('|').map(str::trim));
        if let ["", layer, name, _, ""] = cells[..]
            && name.starts_with('`')
        {
            entries.insert(name.trim_matches('`'), MapEntry { subsystem, layer });
        }
    }
    entries
}

/// Compares the code map with the crates, their folders and the layers that they declare.
fn code_map(text: &str, graph: &Graph) -> Vec<Finding> {
    let mut entries = read_code_map(text);
    let mut problems = Vec::new();

    for (name, member) in graph.members() {
        let Some((subsystem, _)) = split_subsystem(&member.directory) else {
            continue;
        };
        let Some(entry) = entries.remove(name) else {
            problems.push(format!("lacks {name}"));
            continue;
        };

        if entry.subsystem != subsystem {
            problems.push(format!("must list {name} under {subsystem}/"));
        }

        let declared = member.layer.map(|layer| layer.to_string());
        let declared = declared.unwrap_or_default();
        if entry.layer != declared {
            let mapped = entry.layer;
            problems.push(format!(
                "puts {name} in layer {mapped}, its manifest in {declared}"
            ));
        }
    }

    for name in entries.keys() {
        problems.push(format!("lists {name}, which is not a crate"));
    }

    problems
        .into_iter()
        .map(|problem| Finding::new(ARCHITECTURE, format!("the code map {problem}")))
        .collect()
}

/// Compares the chains `lower → middle → upper` in the rows of the code map with the edges that are
/// allowed within a layer. A chain allows each crate to depend on all crates before it.
fn arrows(text: &str, allowed: &[(&str, &str)]) -> Vec<Finding> {
    let mut drawn = BTreeSet::new();
    let rows = text.lines().filter(|line| line.starts_with('|'));
    for chain in rows.flat_map(|row| row.split('`').skip(1).step_by(2)) {
        let crates: Vec<&str> = chain.split(" → ").collect();
        for (at, upper) in crates.iter().enumerate() {
            drawn.extend(crates[..at].iter().map(|lower| (*lower, *upper)));
        }
    }
    let allowed: BTreeSet<_> = allowed.iter().copied().collect();
    let undrawn = allowed
        .difference(&drawn)
        .map(|edge| (edge, "is allowed by tidy, not drawn"));
    let unknown = drawn
        .difference(&allowed)
        .map(|edge| (edge, "is drawn, not allowed by tidy"));
    undrawn
        .chain(unknown)
        .map(|((lower, upper), what)| {
            Finding::new(ARCHITECTURE, format!("the arrow {lower} → {upper} {what}"))
        })
        .collect()
}

/// Checks that each relative link in Markdown points to a file, and to one of its headings if it
/// has an anchor. A directory would have no page in the book.
fn links(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();

    for (path, text) in tree.files().filter(|(path, _)| path.ends_with(".md")) {
        for link in markdown::links(path, text) {
            let target_text = link.path.and_then(|path| tree.get(&path));

            let problem = match (target_text, link.anchor) {
                (None, _) => "is broken",
                (Some(text), Some(anchor)) if !has_anchor(text, anchor) => "names no heading",
                _ => continue,
            };

            let place = format!("{path}:{}", link.line_number);
            let message = format!("the link to {} {problem}", link.target);
            findings.push(Finding::new(place, message));
        }
    }
    findings
}

fn has_anchor(text: &str, anchor: &str) -> bool {
    markdown::headings(text).any(|heading| markdown::anchor_of(heading) == anchor)
}

/// Checks that a reader of the book can reach every page in `docs`.
fn unreachable_pages(tree: &Tree) -> Vec<Finding> {
    let reachable = book::linked_files(tree);

    let paths = tree.files().map(|(path, _)| path);
    paths
        .filter(|path| path.starts_with("docs/") && path.ends_with(".md"))
        .filter(|path| !reachable.contains(*path))
        .map(|path| Finding::new(path, "no page of the manual links to this one"))
        .collect()
}

/// Checks that each ADR in `docs/adr` has a unique four-digit number in its file name and title.
fn adrs(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut numbers = BTreeSet::new();
    for (path, text) in tree.files() {
        let Some(name) = path
            .strip_prefix("docs/adr/")
            .filter(|name| *name != "README.md")
        else {
            continue;
        };
        let number = name
            .get(..4)
            .filter(|number| number.chars().all(|c| c.is_ascii_digit()))
            .filter(|_| name[4..].starts_with('-') && name.ends_with(".md"));
        match number {
            None => findings.push(Finding::new(path, "an ADR must be named NNNN-title.md")),
            Some(number) if !numbers.insert(number) => {
                findings.push(Finding::new(path, "another ADR has this number"));
            }
            Some(number) if !text.starts_with(&format!("# {number}: ")) => {
                findings.push(Finding::new(path, format!("begin with `# {number}: `")));
            }
            Some(_) => {}
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::graph::Layer;
    use super::*;

    const MAP: &str = "\
### `base/`
| layer | crate | what it is |
|---|---|---|
| 0 | `codec` | Bytes. |
| 0 | `runtime` | Seams. |
| test | `integration_tests` | Processes. |
";

    fn workspace() -> Graph {
        let members = [
            ("codec", Layer::Level(0)),
            ("runtime", Layer::Level(0)),
            ("integration_tests", Layer::Test),
        ];
        Graph::of(&members, &[])
    }

    fn found(files: &[(&str, &str)]) -> Vec<String> {
        let mut files = files.to_vec();
        if !files.iter().any(|(path, _)| *path == ARCHITECTURE) {
            files.push((ARCHITECTURE, MAP));
        }
        let findings = check(&Tree::of(&files), &workspace());
        // The fixtures have neither arrows nor an index, which have their own tests.
        let messages = findings.into_iter().map(|finding| finding.message);
        messages
            .filter(|message| !message.starts_with("the arrow "))
            .filter(|message| !message.starts_with("no page "))
            .collect()
    }

    #[test]
    fn a_map_that_agrees_is_fine() {
        assert!(found(&[]).is_empty());
    }

    #[test]
    fn missing_unknown_or_misplaced_crate_in_the_map_is_found() {
        let lacks = MAP.replace("| 0 | `runtime` | Seams. |\n", "");
        assert_eq!(
            found(&[(ARCHITECTURE, &lacks)]),
            ["the code map lacks runtime"]
        );
        let invents = format!("{MAP}| 9 | `roof` | x |\n");
        let invented = found(&[(ARCHITECTURE, &invents)]);
        assert_eq!(invented, ["the code map lists roof, which is not a crate"]);
        let misplaces = MAP.replace("| 0 | `runtime`", "| 3 | `runtime`");
        let misplaced = found(&[(ARCHITECTURE, &misplaces)]);
        assert_eq!(
            misplaced,
            ["the code map puts runtime in layer 3, its manifest in 0"]
        );

        let other_folder = MAP.replace("| test |", "### `raft/`\n| test |");
        assert_eq!(
            found(&[(ARCHITECTURE, &other_folder)]),
            ["the code map must list integration_tests under base/"]
        );
    }

    #[test]
    fn arrows_and_allowed_edges_that_disagree_are_found() {
        let row = "| 4 | `storage` | Commands. `lock_manager → mvcc → storage`. |\n";
        let all = [
            ("lock_manager", "mvcc"),
            ("lock_manager", "storage"),
            ("mvcc", "storage"),
        ];
        assert!(arrows(row, &all).is_empty());
        assert_eq!(arrows(row, &all[1..]).len(), 1);
        assert_eq!(arrows(row, &[&all[..], &[("a", "b")]].concat()).len(), 1);
        assert_eq!(arrows("`x → y` outside the map", &[]).len(), 0);
    }

    #[test]
    fn only_broken_relative_links_are_found() {
        let text =
            "# Here\n[a](../ok.md#part) [b](https://x.y/z) [c](#here)\n```\n[d](nowhere)\n```\n";
        assert!(found(&[("docs/x.md", text), ("ok.md", "## Part")]).is_empty());
        let dead = found(&[("docs/x.md", "[a](ok.md) [b](../../out.md)"), ("ok.md", "")]);
        assert_eq!(
            dead,
            [
                "the link to ok.md is broken",
                "the link to ../../out.md is broken"
            ]
        );
    }

    #[test]
    fn anchor_needs_a_heading_outside_code() {
        let text = "## TiKV's `PD`\n```\n# comment\n```\n[a](#tikvs-pd) [b](#comment) [c](../docs)";

        assert_eq!(
            found(&[("docs/x.md", text)]),
            [
                "the link to #comment names no heading",
                "the link to ../docs is broken"
            ]
        );
    }

    #[test]
    fn page_that_the_index_does_not_lead_to_is_found() {
        let tree = Tree::of(&[
            ("docs/README.md", "[a](a.md)"),
            ("docs/a.md", "[b](b.md)"),
            ("docs/b.md", "[a](a.md)"),
            ("docs/c.md", "[c](c.md)"),
        ]);

        let findings = unreachable_pages(&tree);
        let paths = Vec::from_iter(findings.iter().map(Finding::path));
        assert_eq!(paths, ["docs/c.md"]);
    }

    #[test]
    fn badly_numbered_adrs_are_found() {
        assert!(found(&[("docs/adr/0001-a.md", "# 0001: A\n")]).is_empty());
        assert_eq!(found(&[("docs/adr/a.md", "# A\n")]).len(), 1);
        assert_eq!(found(&[("docs/adr/0001-a.md", "# A\n")]).len(), 1);
        let twice = [
            ("docs/adr/0001-a.md", "# 0001: A\n"),
            ("docs/adr/0001-b.md", "# 0001: B\n"),
        ];
        assert_eq!(found(&twice), ["another ADR has this number"]);
    }
}
