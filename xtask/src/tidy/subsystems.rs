//! The subsystems stack: a crate depends only on its own subsystem and on those below it.
//!
//! The diagram in `docs/ARCHITECTURE.md` is the one statement of that order. Each of its rows
//! begins with a subsystem, and lists after an arrow the subsystems that its crates depend on. The
//! rule compares every row with the manifests, so the diagram is the real graph. Dev-dependencies
//! do not count.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use super::documents::ARCHITECTURE;
use super::graph::{Graph, Layer, Purpose};
use crate::tree::{Tree, split_subsystem};

/// The subsystem that all may use. The diagram leaves out the arrows to it.
const BASE: &str = "base";

/// A row of the diagram.
struct Row<'t> {
    subsystem: &'t str,
    uses: BTreeSet<&'t str>,
}

pub(super) fn check(tree: &Tree, graph: &Graph) -> Vec<Finding> {
    let rows = read_diagram(tree.get(ARCHITECTURE).unwrap_or_default());
    let mut findings = Vec::new();

    for (subsystem, used) in dependencies(graph) {
        let Some(position) = rows.iter().position(|row| row.subsystem == subsystem) else {
            let message = format!("the diagram lacks {subsystem}/");
            findings.push(Finding::new(ARCHITECTURE, message));
            continue;
        };
        let rows_below = &rows[position + 1..];

        for (other, edge) in &used {
            if !rows_below.iter().any(|row| row.subsystem == *other) {
                let message = format!("{edge}, but {other}/ is not below {subsystem}/");
                findings.push(Finding::new(format!("crates/{subsystem}"), message));
            }
        }

        let arrows = BTreeSet::from_iter(used.into_keys().filter(|other| *other != BASE));
        if arrows != rows[position].uses {
            let arrows = Vec::from_iter(arrows).join(" ");
            let message = format!("the diagram must show {subsystem}/ ─▶ {arrows}");
            findings.push(Finding::new(ARCHITECTURE, message));
        }
    }
    findings
}

/// Reads the rows of the diagram, from the top: `raft/  Raft groups  ─▶ txn engine`.
fn read_diagram(text: &str) -> Vec<Row<'_>> {
    let rows = text.lines().filter_map(|line| {
        let (subsystem, rest) = line.split_once("/ ")?;
        let is_folder_name = subsystem.bytes().all(|byte| byte.is_ascii_lowercase());
        let (_, uses) = rest.split_once("─▶").unwrap_or_default();

        is_folder_name.then(|| Row {
            subsystem,
            uses: uses.split_whitespace().collect(),
        })
    });
    rows.collect()
}

/// Returns, for each subsystem of the product, the others that it depends on, each with one
/// dependency that causes this.
fn dependencies(graph: &Graph) -> BTreeMap<&str, BTreeMap<&str, String>> {
    let subsystem_of = |name: &str| {
        let member = graph.member(name)?;
        let (subsystem, _) = split_subsystem(&member.directory)?;

        (member.layer != Some(Layer::Test)).then_some(subsystem)
    };

    let mut dependencies = BTreeMap::<_, BTreeMap<_, _>>::new();
    for (name, _) in graph.members() {
        let Some(subsystem) = subsystem_of(name) else {
            continue;
        };
        let used = dependencies.entry(subsystem).or_default();

        for (dependency, purpose) in graph.direct(name) {
            if purpose != Purpose::Dev
                && let Some(other) = subsystem_of(dependency)
                && other != subsystem
            {
                used.insert(other, format!("{name} depends on {dependency}"));
            }
        }
    }
    dependencies
}

#[cfg(test)]
mod tests {
    use super::super::graph::Member;
    use super::*;

    const DIAGRAM: &str = "\
txn/     transactions  ─▶ engine
engine/  engines
base/    runtime
";

    const STORAGE_ON_KV: (&str, &str, Purpose) = ("storage", "kv", Purpose::Normal);

    fn found(diagram: &str, edges: &[(&str, &str, Purpose)]) -> Vec<String> {
        let mut graph = Graph::of(&[("runtime", Layer::Level(0))], edges);
        for (subsystem, name) in [("txn", "storage"), ("txn", "mvcc"), ("engine", "kv")] {
            let member = Member {
                directory: format!("crates/{subsystem}/{name}"),
                layer: Some(Layer::Level(1)),
            };
            graph.insert(name, member);
        }

        let findings = check(&Tree::of(&[(ARCHITECTURE, diagram)]), &graph);
        Vec::from_iter(findings.into_iter().map(|finding| finding.message))
    }

    #[test]
    fn drawn_dependencies_and_those_of_tests_are_fine() {
        let edges = [
            STORAGE_ON_KV,
            ("storage", "mvcc", Purpose::Normal),
            ("kv", "runtime", Purpose::Normal),
            ("kv", "mvcc", Purpose::Dev),
        ];

        assert_eq!(found(DIAGRAM, &edges), [""; 0]);
    }

    #[test]
    fn cycle_is_found_even_if_the_diagram_shows_it() {
        let diagram = DIAGRAM.replace("engines", "engines ─▶ txn");
        let edges = [STORAGE_ON_KV, ("kv", "mvcc", Purpose::Build)];

        assert_eq!(
            found(&diagram, &edges),
            ["kv depends on mvcc, but txn/ is not below engine/"]
        );
    }

    #[test]
    fn diagram_that_differs_from_the_manifests_is_found() {
        let without_arrow = DIAGRAM.replace("─▶ engine", "");
        assert_eq!(
            found(&without_arrow, &[STORAGE_ON_KV]),
            ["the diagram must show txn/ ─▶ engine"]
        );

        assert_eq!(found(DIAGRAM, &[]), ["the diagram must show txn/ ─▶ "]);

        let without_row = DIAGRAM.replace("txn/", "");
        assert_eq!(
            found(&without_row, &[STORAGE_ON_KV]),
            ["the diagram lacks txn/"]
        );
    }
}
