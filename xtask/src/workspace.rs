//! The crates of the workspace and what their manifests depend on.
//!
//! Nothing here resolves or downloads a dependency, so it takes no time on a fresh machine.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use cargo_metadata::{DependencyKind, MetadataCommand, Package, TargetKind};

use crate::process;
use crate::repo::Repo;

/// The crate that gives every selection of crates the features of the whole workspace.
pub(crate) const FEATURES_CRATE: &str = "workspace_features";

/// The members of the workspace, by name.
pub(crate) struct Workspace {
    crates: BTreeMap<String, Crate>,
}

#[derive(Default)]
pub(crate) struct Crate {
    /// Relative to the root of the repository.
    pub(crate) directory: String,
    pub(crate) has_doctests: bool,
    /// Without the optional ones.
    pub(crate) dependencies: Vec<Dependency>,
}

pub(crate) struct Dependency {
    pub(crate) name: String,
    pub(crate) kind: DependencyKind,
    /// The features that the manifest enables, among them `default`.
    pub(crate) features: BTreeSet<String>,
}

impl Workspace {
    pub(crate) fn read(repo: &Repo) -> anyhow::Result<Workspace> {
        let mut command = repo.cargo();
        command.args(["metadata", "--format-version", "1", "--no-deps"]);
        let output = process::read(&mut command)?;
        let metadata = MetadataCommand::parse(String::from_utf8_lossy(&output))?;

        let mut crates = BTreeMap::new();
        for package in &metadata.packages {
            let directory = package
                .manifest_path
                .parent()
                .and_then(|directory| directory.strip_prefix(&metadata.workspace_root).ok())
                .context("a member outside the workspace")?;

            let member = Crate::of(package, directory.to_string());
            crates.insert(package.name.to_string(), member);
        }
        Ok(Workspace { crates })
    }

    pub(crate) fn crates(&self) -> impl Iterator<Item = (&str, &Crate)> {
        self.crates
            .iter()
            .map(|(name, member)| (name.as_str(), member))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Crate> {
        self.crates.get(name)
    }

    /// Returns the crate in whose directory a file is.
    pub(crate) fn owner_of(&self, path: &str) -> Option<&str> {
        let is_inside = |directory: &str| {
            let rest = path.strip_prefix(directory);
            rest.is_some_and(|rest| rest.starts_with('/'))
        };

        let mut crates = self.crates();
        let (name, _) = crates.find(|(_, member)| is_inside(&member.directory))?;
        Some(name)
    }

    /// Returns the members that are built for the tests of `name`, itself included, and the other
    /// crates that these depend on directly.
    pub(crate) fn built_for_tests_of<'a>(&'a self, name: &'a str) -> BTreeSet<&'a str> {
        let mut built = BTreeSet::from([name]);
        let mut unvisited = vec![name];

        while let Some(visited) = unvisited.pop() {
            let dependencies = self.get(visited).map(|member| &member.dependencies);
            for dependency in dependencies.into_iter().flatten() {
                let is_built = visited == name || dependency.kind != DependencyKind::Development;
                if is_built && built.insert(&dependency.name) {
                    unvisited.push(&dependency.name);
                }
            }
        }
        built
    }
}

impl Crate {
    fn of(package: &Package, directory: String) -> Crate {
        let mut targets = package.targets.iter();
        let library = targets.find(|target| target.is_kind(TargetKind::Lib));

        let mut dependencies = Vec::new();
        for dependency in package.dependencies.iter() {
            if dependency.optional {
                continue;
            }

            let mut features: BTreeSet<_> = dependency.features.iter().cloned().collect();
            if dependency.uses_default_features {
                features.insert("default".to_owned());
            }
            dependencies.push(Dependency {
                name: dependency.name.clone(),
                kind: dependency.kind,
                features,
            });
        }

        Crate {
            directory,
            has_doctests: library.is_some_and(|library| library.doctest),
            dependencies,
        }
    }
}

#[cfg(test)]
impl Workspace {
    /// Builds a workspace of libraries in `crates/<name>`. Each has its dependencies in one string,
    /// as in `"kv dev:engine_mem/conformance"`.
    pub(crate) fn of(members: &[(&str, &str)]) -> Workspace {
        let dependency = |text: &str| {
            let (kind, text) = match text.strip_prefix("dev:") {
                Some(text) => (DependencyKind::Development, text),
                None => (DependencyKind::Normal, text),
            };
            let mut parts = text.split('/').map(str::to_owned);

            Dependency {
                name: parts.next().unwrap(),
                kind,
                features: parts.collect(),
            }
        };

        let crates = members.iter().map(|(name, dependencies)| {
            let member = Crate {
                directory: format!("crates/{name}"),
                has_doctests: false,
                dependencies: dependencies.split_whitespace().map(dependency).collect(),
            };
            ((*name).to_owned(), member)
        });
        Workspace {
            crates: crates.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tested_crate_brings_its_dev_dependencies() {
        let workspace = Workspace::of(&[
            ("storage", "kv dev:engine_mem"),
            ("kv", "thiserror dev:engine_rocks"),
            ("engine_mem", ""),
            ("engine_rocks", "rocksdb"),
        ]);

        let built = workspace.built_for_tests_of("storage");
        assert_eq!(
            Vec::from_iter(built),
            ["engine_mem", "kv", "storage", "thiserror"]
        );
        assert!(workspace.built_for_tests_of("kv").contains("rocksdb"));
    }

    #[test]
    fn file_belongs_to_the_crate_of_its_directory() {
        let workspace = Workspace::of(&[("kv", ""), ("kvproto", "")]);

        assert_eq!(
            workspace.owner_of("crates/kvproto/build.rs"),
            Some("kvproto")
        );
        assert_eq!(workspace.owner_of("docs/kv/a.md"), None);
    }
}
