//! A crate depends only on crates of lower layers.

use super::Finding;
use super::graph::{Graph, Layer, Purpose};

/// The allowed edges within a layer, as `(lower, upper)`: the upper crate may depend on the lower.
/// `documents` checks that the code map in docs/ARCHITECTURE.md has the same arrows.
pub(super) const WITHIN: &[(&str, &str)] = &[
    ("runtime", "yatp"),
    ("runtime", "http_port"),
    ("kvproto_codegen", "kvproto_core"),
    ("kvproto_codegen", "kvproto_messages"),
    ("kvproto_codegen", "kvproto"),
    ("kvproto_core", "kvproto_messages"),
    ("kvproto_core", "kvproto"),
    ("kvproto_messages", "kvproto"),
    ("kvproto_core", "txn_types"),
    ("kvproto_core", "api_version"),
    ("txn_types", "api_version"),
    ("txn_types", "access"),
    ("access", "security"),
    ("engine_traits", "engine_rocks"),
    ("engine_traits", "engine_mem"),
    ("pd_client", "client"),
    ("cluster_control", "client"),
    ("lock_manager", "mvcc"),
    ("lock_manager", "storage"),
    ("mvcc", "storage"),
    ("placement", "pd"),
    ("pd_etcd", "pd_core"),
    ("pd_etcd", "pd_gc"),
    ("pd_core", "pd_gc"),
    ("placement", "pd_scheduler"),
    ("pd_etcd", "pd_scheduler"),
    ("pd_core", "pd_scheduler"),
    ("placement", "pd_health"),
    ("pd_etcd", "pd_health"),
    ("pd_scheduler", "pd_health"),
    ("pd_etcd", "pd_takeover"),
    ("pd_core", "pd_takeover"),
    ("pd_scheduler", "pd_takeover"),
    ("pd_health", "pd"),
    ("pd_etcd", "pd"),
    ("pd_core", "pd"),
    ("pd_gc", "pd"),
    ("pd_scheduler", "pd"),
    ("raftkv", "pd_group"),
    ("raftkv", "change_feed"),
    ("external_storage", "log_format"),
    ("node_config", "data_dir"),
    ("node_config", "store_tasks"),
    ("node_config", "server"),
    ("data_dir", "store_tasks"),
    ("data_dir", "server"),
    ("store_tasks", "server"),
    // The load generator starts servers as the tests do.
    ("test_cluster", "bench"),
    ("test_tools", "bench"),
    ("test_cluster", "soak"),
    ("test_tools", "chaos"),
    ("test_tools", "simulation"),
    ("test_tools", "integration_tests"),
    ("client_tests", "simulation"),
    ("test_tools", "test_cluster"),
    ("test_cluster", "chaos"),
    ("test_cluster", "tidb_tests"),
];

/// The build tool belongs to no layer.
const OUTSIDE: &str = "xtask";

pub(super) fn check(graph: &Graph) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, member) in graph.members().filter(|(name, _)| *name != OUTSIDE) {
        let manifest = format!("{}/Cargo.toml", member.directory);
        let Some(layer) = member.layer else {
            findings.push(Finding::new(
                manifest,
                "no [package.metadata.layer] with a level",
            ));
            continue;
        };
        for (to, purpose) in graph.direct(name) {
            let Some(below) = graph.member(to).and_then(|member| member.layer) else {
                continue;
            };
            if purpose == Purpose::Dev {
                continue;
            }
            if below == Layer::Test && layer != Layer::Test {
                let message = format!("{to} is a test crate and may only be a dev-dependency");
                findings.push(Finding::new(manifest.clone(), message));
            } else if below > layer || (below == layer && !WITHIN.contains(&(to, name))) {
                let message = format!(
                    "{name} (layer {layer}) depends on {to} (layer {below}), which is not below it"
                );
                findings.push(Finding::new(manifest.clone(), message));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::graph::Member;
    use super::*;

    fn found(members: &[(&str, Layer)], edges: &[(&str, &str, Purpose)]) -> Vec<String> {
        check(&Graph::of(members, edges))
            .into_iter()
            .map(|finding| finding.message)
            .collect()
    }

    const WORKSPACE: &[(&str, Layer)] = &[
        ("runtime", Layer::Level(0)),
        ("yatp", Layer::Level(0)),
        ("codec", Layer::Level(0)),
        ("kv", Layer::Level(3)),
        ("integration_tests", Layer::Test),
    ];

    #[test]
    fn downwards_and_listed_edges_are_fine() {
        let edges = [
            ("kv", "runtime", Purpose::Normal),
            ("kv", "codec", Purpose::Build),
            ("yatp", "runtime", Purpose::Normal),
            ("codec", "kv", Purpose::Dev),
            ("integration_tests", "kv", Purpose::Normal),
            ("kv", "serde", Purpose::Normal),
        ];
        assert!(found(WORKSPACE, &edges).is_empty());
    }

    #[test]
    fn dependency_on_a_higher_layer_is_found() {
        let found = found(WORKSPACE, &[("codec", "kv", Purpose::Build)]);
        assert_eq!(
            found,
            ["codec (layer 0) depends on kv (layer 3), which is not below it"]
        );
    }

    #[test]
    fn unlisted_or_reversed_edge_within_a_layer_is_found() {
        assert_eq!(
            found(WORKSPACE, &[("yatp", "codec", Purpose::Normal)]).len(),
            1
        );
        assert_eq!(
            found(WORKSPACE, &[("runtime", "yatp", Purpose::Normal)]).len(),
            1
        );
    }

    #[test]
    fn a_test_crate_in_the_product_is_found() {
        assert!(found(WORKSPACE, &[("kv", "integration_tests", Purpose::Dev)]).is_empty());
        let found = found(WORKSPACE, &[("kv", "integration_tests", Purpose::Normal)]);
        assert_eq!(
            found,
            ["integration_tests is a test crate and may only be a dev-dependency"]
        );
    }

    #[test]
    fn crate_without_a_layer_is_found() {
        let mut graph = Graph::of(WORKSPACE, &[]);
        graph.insert(
            "new",
            Member {
                directory: "crates/new".into(),
                layer: None,
            },
        );
        let findings = check(&graph);
        assert_eq!(findings.len(), 1);
        assert_eq!(findings[0].place, "crates/new/Cargo.toml");
    }
}
