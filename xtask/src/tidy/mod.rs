//! `cargo xtask tidy`: the repository rules that the compiler and clippy do not check.
//!
//! A rule is a pure function that returns findings. Its inputs are `Tree`, the text of every
//! tracked file, and `Graph`, the crates with their resolved dependencies. Rules do no I/O, so each
//! is tested on a small tree that violates it.

mod absences;
mod code;
mod documents;
mod features;
mod graph;
mod layers;
mod layout;
mod modules;
mod properties;
mod references;
mod removals;
mod routers;
mod sizes;
mod sources;
mod subsystems;
mod text;
mod width;

use anyhow::bail;

use crate::repo::Repo;
use crate::tree::Tree;
use crate::workspace::Workspace;
use graph::Graph;

/// One violation of a rule: its location, and how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Finding {
    place: String,
    message: String,
}

impl Finding {
    fn new(place: impl Into<String>, message: impl Into<String>) -> Finding {
        Finding {
            place: place.into(),
            message: message.into(),
        }
    }

    /// Returns the place without its line number.
    #[cfg(test)]
    fn path(&self) -> &str {
        self.place.split(':').next().unwrap_or_default()
    }
}

/// Runs all rules on the repository, prints the findings and fails if there are any.
pub(crate) fn tidy(repo: &Repo) -> anyhow::Result<()> {
    let tree = Tree::read(repo)?;
    let graph = Graph::read(repo)?;
    let ratchet_before = sizes::ratchet_of_parent(repo);
    let workspace = Workspace::read(repo)?;

    let findings = check(&tree, &graph, &workspace, ratchet_before.as_deref());
    for finding in &findings {
        println!("{}: {}", finding.place, finding.message);
    }
    match findings.len() {
        0 => {
            println!(
                "tidy: no findings in {} files and {} crates",
                tree.len(),
                graph.len()
            );
            Ok(())
        }
        count => bail!("tidy: {count} findings"),
    }
}

/// Runs all rules.
fn check(
    tree: &Tree,
    graph: &Graph,
    workspace: &Workspace,
    ratchet_before: Option<&str>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(layers::check(graph));
    findings.extend(subsystems::check(tree, graph));
    findings.extend(absences::check(graph));
    findings.extend(features::check(workspace));
    findings.extend(properties::check(tree));
    findings.extend(routers::check(tree));
    findings.extend(layout::check(tree, graph));
    findings.extend(modules::check(tree));
    findings.extend(sources::check(tree));
    findings.extend(removals::check(tree));
    findings.extend(sizes::check(tree, ratchet_before));
    findings.extend(documents::check(tree, graph));
    let files = text::files(tree);
    findings.extend(references::check(tree, &files));
    findings.extend(width::check(&files));

    findings.sort();
    findings.dedup();
    findings
}
