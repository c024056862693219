//! `workspace_features` enables every feature that any crate enables on a dependency.
//!
//! Otherwise the tests of one crate would compile that dependency, and all that depend on it, a
//! second time. The README of that crate has the reason.

use cargo_metadata::DependencyKind;

use super::Finding;
use crate::workspace::{Dependency, FEATURES_CRATE, Workspace};

pub(super) fn check(workspace: &Workspace) -> Vec<Finding> {
    let Some(features_crate) = workspace.get(FEATURES_CRATE) else {
        return vec![Finding::new(
            "Cargo.toml",
            format!("no crate {FEATURES_CRATE}"),
        )];
    };
    let manifest = format!("{}/Cargo.toml", features_crate.directory);
    let listed = |name: &str| {
        let mut dependencies = features_crate.dependencies.iter();
        dependencies.find(|dependency| dependency.name == name)
    };

    let mut findings = Vec::new();
    for (name, member) in workspace.crates() {
        // A listed library brings the dependencies that it is built with.
        let is_brought = |dependency: &Dependency| {
            listed(name).is_some() && dependency.kind != DependencyKind::Development
        };

        for dependency in &member.dependencies {
            let is_listed = listed(&dependency.name)
                .is_some_and(|listed| listed.features.is_superset(&dependency.features));

            if !is_listed && !is_brought(dependency) {
                let message = format!(
                    "add the dev-dependency {} with the features {:?}, as {name} has it",
                    dependency.name, dependency.features
                );
                findings.push(Finding::new(&manifest, message));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings_with(listed: &str) -> usize {
        let kv = ("kv", "serde/derive dev:tokio/rt");

        check(&Workspace::of(&[kv, (FEATURES_CRATE, listed)])).len()
    }

    #[test]
    fn each_dependency_is_listed_with_its_features_or_comes_with_a_listed_library() {
        assert_eq!(findings_with("dev:kv dev:tokio/rt/time"), 0);
        assert_eq!(findings_with("dev:serde/derive dev:tokio/rt"), 0);

        assert_eq!(findings_with("dev:kv"), 1);
        assert_eq!(findings_with("dev:kv dev:tokio"), 1);
        assert_eq!(findings_with("dev:tokio/rt"), 1);
    }
}
