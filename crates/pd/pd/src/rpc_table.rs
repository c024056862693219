//! Every RPC of the services on PD's port: which are implemented, which are not, and why.
//!
//! Names and streaming types come from the schema; this file adds the rest.
//! `docs/reference/rpc-coverage.md` is generated from it, and the integration tests call every RPC
//! over the wire and compare.

use std::fmt::Write as _;

use protobuf::Message as _;
use protobuf::descriptor::{FileDescriptorSet, MethodDescriptorProto};

/// A gRPC service on PD's port.
pub struct ServiceRows {
    /// Its full name on the wire.
    pub name: String,
    /// Its RPCs, in the order of the schema.
    pub rpcs: Vec<Row>,
}

/// An RPC.
pub struct Row {
    /// Its name in the schema.
    pub name: String,
    /// Whether it is unary or streaming.
    pub shape: &'static str,
    /// Whether it is implemented. Otherwise it returns `UNIMPLEMENTED`.
    pub live: bool,
    /// A remark for users.
    pub remark: &'static str,
}

/// The services, by file and name in the schema.
const SERVICES: &[(&str, &str)] = &[
    ("pdpb.proto", "PD"),
    ("keyspacepb.proto", "Keyspace"),
    ("meta_storagepb.proto", "MetaStorage"),
    ("resource_manager.proto", "ResourceManager"),
    ("etcdserverpb.proto", "KV"),
    ("etcdserverpb.proto", "Lease"),
    ("etcdserverpb.proto", "Watch"),
    ("etcdserverpb.proto", "Cluster"),
    ("etcdserverpb.proto", "Maintenance"),
    ("healthpb.proto", "Health"),
];

const JOINS: &str = "a member joins by itself: `pd-server --join`";

/// The unimplemented RPCs, by service and name, with the reason.
const ABSENT: &[(&str, &str, &str)] = &[
    ("PD", "WatchGCSafePointV2", "also removed from upstream PD"),
    ("PD", "SyncRegions", "used only between upstream PD members"),
    ("KV", "RangeStream", "no client calls it"),
    ("Cluster", "MemberAdd", JOINS),
    (
        "Cluster",
        "MemberUpdate",
        "a member advertises its URLs when it starts",
    ),
    (
        "Cluster",
        "MemberPromote",
        "a member is promoted as soon as it has caught up",
    ),
    ("Maintenance", "Alarm", "there are no alarms"),
    (
        "Maintenance",
        "Defragment",
        "the engine does that by itself",
    ),
    ("Maintenance", "Snapshot", "for tools"),
    ("Maintenance", "HashKV", "compares members"),
    ("Maintenance", "Hash", "compares members"),
    ("Maintenance", "Downgrade", "there is one format"),
    ("Health", "Watch", "clients poll `Check`"),
];

/// Remarks on implemented RPCs.
const REMARKS: &[(&str, &str, &str)] = &[
    ("PD", "RegionHeartbeat", "responses carry operator steps"),
    ("PD", "ReportBuckets", "accepted, not kept"),
    (
        "PD",
        "ScatterRegion",
        "returns once scattering has started; poll `GetOperator` for completion",
    ),
    (
        "PD",
        "GetOperator",
        "`REGION_NOT_FOUND` when the region has had no operator lately",
    ),
    (
        "PD",
        "SplitRegions",
        "waits up to 10 s for stores that split on demand",
    ),
    (
        "PD",
        "SplitAndScatterRegions",
        "as `SplitRegions` and `ScatterRegion`",
    ),
    ("PD", "SyncMaxTS", "obsolete; succeeds and does nothing"),
    (
        "PD",
        "GetDCLocationInfo",
        "obsolete; succeeds and does nothing",
    ),
    (
        "PD",
        "IsSnapshotRecovering",
        "returns the marker that a restore sets",
    ),
    ("PD", "GetMinTS", "there is one allocator"),
    (
        "PD",
        "UpdateGCSafePoint",
        "also advances the txn safe point",
    ),
    ("Keyspace", "LoadKeyspace", "created through HTTP"),
    (
        "ResourceManager",
        "AcquireTokenBuckets",
        "shares the rate of each [resource group](../start/tidb.md#resource-groups)",
    ),
];

/// Returns every service with its RPCs.
pub fn services() -> Vec<ServiceRows> {
    // The set is compiled in; one that cannot be read shows in the first test.
    let set = FileDescriptorSet::parse_from_bytes(kvproto::FILE_DESCRIPTOR_SET).unwrap_or_default();
    let mut services = Vec::new();
    for (file_name, service_name) in SERVICES {
        let files = set.get_file().iter();
        for file in files.filter(|file| file.get_name() == *file_name) {
            let found = file.get_service().iter();
            for service in found.filter(|found| found.get_name() == *service_name) {
                let methods = service.get_method().iter();
                services.push(ServiceRows {
                    name: format!("{}.{service_name}", file.get_package()),
                    rpcs: methods.map(|method| row(service_name, method)).collect(),
                });
            }
        }
    }
    services
}

fn row(service: &str, method: &MethodDescriptorProto) -> Row {
    let find = |table: &[(&str, &str, &'static str)]| {
        let mut rows = table.iter();
        let found = rows.find(|(owner, name, _)| (*owner, *name) == (service, method.get_name()));
        found.map(|(_, _, remark)| *remark)
    };
    let absent = find(ABSENT);
    Row {
        name: method.get_name().to_owned(),
        shape: match (method.get_client_streaming(), method.get_server_streaming()) {
            (false, false) => "unary",
            (false, true) => "server stream",
            (true, false) => "client stream",
            (true, true) => "duplex",
        },
        live: absent.is_none(),
        remark: absent.or_else(|| find(REMARKS)).unwrap_or_default(),
    }
}

/// Returns PD's part of `docs/reference/rpc-coverage.md`.
pub fn coverage() -> String {
    let mut text = "\n# Placement driver (PD)\n\n\
        Generated from `crates/pd/pd/src/rpc_table.rs`. These services share PD's port with its HTTP \
        paths.\nEach member, like each store, also serves `diagnosticspb.Diagnostics` for its own \
        process.\n"
        .to_owned();
    for service in services() {
        let live = service.rpcs.iter().filter(|rpc| rpc.live).count();
        let total = service.rpcs.len();
        // Writing to a String cannot fail.
        let _ = write!(
            text,
            "\n## `{}`: {live} of {total}\n\n| RPC | shape | state | remark |\n|---|---|---|---|\n",
            service.name
        );
        for rpc in &service.rpcs {
            let state = if rpc.live { "live" } else { "`UNIMPLEMENTED`" };
            let _ = writeln!(
                text,
                "| {} | {} | {state} | {} |",
                rpc.name, rpc.shape, rpc.remark
            );
        }
    }
    text + &http_coverage()
}

fn http_coverage() -> String {
    let mut text = "\n# HTTP paths of PD\n\n\
        Generated from `crates/pd/pd/src/http/routes.rs`.\n\n| path | methods | description |\n|---|---|---|\n"
        .to_owned();
    for route in crate::http::ROUTES {
        let _ = writeln!(
            text,
            "| `{}` | {} | {} |",
            route.path, route.methods, route.about
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_tables_name_what_the_schema_has() {
        let services = services();
        assert_eq!(services.len(), SERVICES.len());
        let schema: BTreeSet<(String, String)> = services
            .iter()
            .flat_map(|service| {
                let (_, short) = service.name.rsplit_once('.').unwrap();
                let rpcs = service.rpcs.iter();
                rpcs.map(move |rpc| (short.to_owned(), rpc.name.clone()))
            })
            .collect();
        let mut named = BTreeSet::new();
        for (service, rpc, _) in ABSENT.iter().chain(REMARKS) {
            let row = ((*service).to_owned(), (*rpc).to_owned());
            assert!(schema.contains(&row), "{service}.{rpc}");
            assert!(named.insert(row), "{service}.{rpc} stands there twice");
        }
    }

    #[test]
    fn the_document_has_a_line_for_every_rpc() {
        let text = coverage();
        for service in services() {
            for rpc in service.rpcs {
                let line = format!("| {} | {} |", rpc.name, rpc.shape);
                assert!(text.contains(&line), "{line}");
            }
        }
    }
}
