//! Generates an enum for each served gRPC service, with a variant for each of its RPCs.
//!
//! So a new RPC in the schema does not compile until `src/rpcs.rs` gives it a role.

#![allow(clippy::print_stdout, reason = "cargo reads the output")]

use std::fmt::Write as _;
use std::path::PathBuf;
use std::{env, fs};

const SCHEMA_DIRECTORY: &str = "../../wire/kvproto_codegen/proto";

/// The schema file, the package and the name of each service.
const SERVICES: &[(&str, &str, &str)] = &[
    ("brpb", "backup", "Backup"),
    ("cdcpb", "cdcpb", "ChangeData"),
    ("deadlock", "deadlock", "Deadlock"),
    ("debugpb", "debugpb", "Debug"),
    ("diagnosticspb", "diagnosticspb", "Diagnostics"),
    ("etcdserverpb", "etcdserverpb", "Cluster"),
    ("etcdserverpb", "etcdserverpb", "KV"),
    ("etcdserverpb", "etcdserverpb", "Lease"),
    ("etcdserverpb", "etcdserverpb", "Maintenance"),
    ("etcdserverpb", "etcdserverpb", "Watch"),
    ("healthpb", "grpc.health.v1", "Health"),
    ("import_sstpb", "import_sstpb", "ImportSST"),
    ("keyspacepb", "keyspacepb", "Keyspace"),
    ("logbackuppb", "logbackup", "LogBackup"),
    ("meta_storagepb", "meta_storagepb", "MetaStorage"),
    ("pdpb", "pdpb", "PD"),
    ("resource_manager", "resource_manager", "ResourceManager"),
    ("tikvpb", "tikvpb", "Tikv"),
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut code = String::new();

    for (file, package, service) in SERVICES {
        let path = format!("{SCHEMA_DIRECTORY}/{file}.proto");
        println!("cargo::rerun-if-changed={path}");

        let schema = fs::read_to_string(&path)?;
        let rpcs = rpcs_of(&schema, service);
        assert!(!rpcs.is_empty(), "{path} has no service {service}");

        writeln!(code, "#[derive(Clone, Copy)]")?;
        writeln!(code, "pub(crate) enum {service} {{ {} }}", rpcs.join(", "))?;

        writeln!(code, "impl {service} {{")?;
        writeln!(code, "pub(crate) const PATHS: &[(Self, &str)] = &[")?;
        for rpc in rpcs {
            writeln!(code, "(Self::{rpc}, \"/{package}.{service}/{rpc}\"),")?;
        }
        writeln!(code, "]; }}")?;
    }

    let output = PathBuf::from(env::var("OUT_DIR")?).join("schema.rs");
    Ok(fs::write(output, code)?)
}

/// Returns the names of the RPCs of a service. Its closing brace is the next one in column 0.
fn rpcs_of<'a>(schema: &'a str, service: &str) -> Vec<&'a str> {
    let opening = format!("service {service} ");

    schema
        .lines()
        .skip_while(|line| !line.starts_with(&opening))
        .take_while(|line| !line.starts_with('}'))
        .filter_map(|line| line.trim_start().strip_prefix("rpc "))
        .filter_map(|declaration| declaration.split('(').next())
        .map(str::trim)
        .collect()
}
