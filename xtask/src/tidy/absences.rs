//! Forbidden dependencies: libraries that only certain crates may use, and crates that must not
//! reach others.
//!
//! The second kind is checked on the resolved graph of normal and build dependencies, so it covers
//! transitive dependencies.

use super::Finding;
use super::graph::{Graph, Purpose};

/// A library, and the only members that may depend on it directly.
struct Reserved {
    library: &'static str,
    users: &'static [&'static str],
}

const RESERVED: &[Reserved] = &[
    // gRPC servers and clients. `bench` uses gRPC directly, because it would otherwise measure the
    // overhead of a client library, and `chaos` because no such library sends all requests.
    Reserved {
        library: "grpcio",
        users: &[
            "backup",
            "bench",
            "bulk",
            "cdc",
            "chaos",
            "client",
            "cluster_control",
            "diagnostics",
            "log_backup",
            "kvproto",
            "security",
            "pd_client",
            "pd",
            "pd_gc",
            "pd_group",
            "raft_transport",
            "service",
            "server",
            "sst_importer",
            "test_cluster",
            "test_support",
            "tikv-ctl",
        ],
    },
    // The published client is there to test compatibility with it.
    Reserved {
        library: "tikv-client",
        users: &["chaos"],
    },
    Reserved {
        library: "grpcio-compiler",
        users: &["kvproto"],
    },
    Reserved {
        library: "raft",
        users: &["raftstore"],
    },
    Reserved {
        library: "rocksdb",
        users: &["engine_rocks"],
    },
    Reserved {
        library: "librocksdb-sys",
        users: &["engine_rocks"],
    },
    Reserved {
        library: "raft-engine",
        users: &["raft_log_engine"],
    },
    Reserved {
        library: "getrandom",
        users: &["runtime"],
    },
];

/// A member that must not depend on a crate, not even transitively.
struct Unreachable {
    from: &'static str,
    to: &'static str,
    reason: &'static str,
}

const UNREACHABLE: &[Unreachable] = &[
    Unreachable {
        from: "storage",
        to: "grpcio",
        reason: "the transaction layer must not depend on the network",
    },
    Unreachable {
        from: "storage",
        to: "openssl-sys",
        reason: "the transaction layer must build without native libraries",
    },
    Unreachable {
        from: "embedded",
        to: "grpcio",
        reason: "an embedded database has no network",
    },
    Unreachable {
        from: "embedded",
        to: "openssl-sys",
        reason: "an embedded database has no network",
    },
    Unreachable {
        from: "embedded",
        to: "raft",
        reason: "an embedded database has no replication",
    },
    Unreachable {
        from: "client",
        to: "librocksdb-sys",
        reason: "an application must not compile a storage engine",
    },
    Unreachable {
        from: "kvproto_messages",
        to: "grpcio",
        reason: "the messages must build without gRPC",
    },
    Unreachable {
        from: "storage",
        to: "raft",
        reason: "the transaction layer must not depend on replication",
    },
    Unreachable {
        from: "storage",
        to: "librocksdb-sys",
        reason: "the transaction layer must run on any engine",
    },
    Unreachable {
        from: "engine_rocks",
        to: "kvproto_core",
        reason: "an engine must be usable without the protocol",
    },
    Unreachable {
        from: "engine_mem",
        to: "kvproto_core",
        reason: "an engine must be usable without the protocol",
    },
    Unreachable {
        from: "service",
        to: "librocksdb-sys",
        reason: "only the node chooses an engine",
    },
    Unreachable {
        from: "pd_scheduler",
        to: "axum",
        reason: "PD's scheduler must not depend on its HTTP API",
    },
    Unreachable {
        from: "pd_scheduler",
        to: "hyper",
        reason: "PD's scheduler must not depend on its HTTP API",
    },
];

pub(super) fn check(graph: &Graph) -> Vec<Finding> {
    let mut findings = Vec::new();
    for rule in RESERVED {
        for (name, member) in graph.members() {
            let uses = graph
                .direct(name)
                .any(|(to, purpose)| to == rule.library && purpose != Purpose::Dev);
            if uses && !rule.users.contains(&name) {
                let users = rule.users.join(", ");
                let message = format!("{} may only be used by {users}", rule.library);
                findings.push(Finding::new(
                    format!("{}/Cargo.toml", member.directory),
                    message,
                ));
            }
        }
    }
    for rule in UNREACHABLE {
        let Some(member) = graph.member(rule.from) else {
            let message = format!(
                "a rule names {}, which is not a crate of the workspace",
                rule.from
            );
            findings.push(Finding::new("xtask/src/tidy/absences.rs", message));
            continue;
        };
        if let Some(path) = graph.path(rule.from, rule.to) {
            let message = format!("{}: {}", path.join(" → "), rule.reason);
            findings.push(Finding::new(
                format!("{}/Cargo.toml", member.directory),
                message,
            ));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::graph::Layer;
    use super::*;

    const MEMBERS: &[(&str, Layer)] = &[
        ("kvproto_messages", Layer::Level(1)),
        ("engine_rocks", Layer::Level(2)),
        ("engine_mem", Layer::Level(2)),
        ("storage", Layer::Level(4)),
        ("client", Layer::Level(4)),
        ("pd_scheduler", Layer::Level(4)),
        ("embedded", Layer::Level(5)),
        ("service", Layer::Level(6)),
    ];

    fn found(more: &[(&str, &str, Purpose)]) -> Vec<String> {
        let mut edges = vec![
            ("engine_rocks", "rocksdb", Purpose::Normal),
            ("rocksdb", "librocksdb-sys", Purpose::Normal),
            ("storage", "kvproto_core", Purpose::Normal),
            ("storage", "engine_rocks", Purpose::Dev),
        ];
        edges.extend(more);
        check(&Graph::of(MEMBERS, &edges))
            .into_iter()
            .map(|finding| finding.message)
            .collect()
    }

    #[test]
    fn intended_dependencies_are_accepted() {
        assert!(found(&[]).is_empty());
    }

    #[test]
    fn a_reserved_library_is_found_elsewhere() {
        assert_eq!(
            found(&[("engine_mem", "rocksdb", Purpose::Build)]),
            ["rocksdb may only be used by engine_rocks"]
        );
        assert!(found(&[("engine_mem", "rocksdb", Purpose::Dev)]).is_empty());
    }

    #[test]
    fn transitive_dependency_is_found() {
        let detour = [
            ("storage", "clever", Purpose::Normal),
            ("clever", "grpcio", Purpose::Normal),
        ];
        assert_eq!(
            found(&detour),
            ["storage → clever → grpcio: the transaction layer must not depend on the network"]
        );
        let engine = found(&[("storage", "engine_rocks", Purpose::Normal)]);
        assert_eq!(engine.len(), 1, "{engine:?}");
        assert!(engine[0].starts_with("storage → engine_rocks → rocksdb → librocksdb-sys"));
    }

    #[test]
    fn rule_about_a_missing_crate_is_found() {
        let mut members = MEMBERS.to_vec();
        members.retain(|(name, _)| *name != "service");

        let found = check(&Graph::of(&members, &[]));
        assert_eq!(
            found[0].message,
            "a rule names service, which is not a crate of the workspace"
        );
    }
}
