//! The coverage tables of a store's other services, which other crates implement.
//!
//! Names and shapes come from the schema. An integration test calls every row on a real server.

use protobuf::Message as _;
use protobuf::descriptor::{FileDescriptorSet, MethodDescriptorProto, ServiceDescriptorProto};

/// The name of a served RPC, and a remark for users.
type Served = (&'static str, &'static str);

const IMPORT_SST: &[Served] = &[
    ("SwitchMode", "import mode pauses splits by size"),
    ("Upload", ""),
    ("Ingest", "every replica needs the staged file"),
    ("Compact", ""),
    ("SetDownloadSpeedLimit", ""),
    ("Download", "one file, from a directory, S3, GCS or Azure"),
    ("Write", ""),
    ("RawWrite", ""),
    ("MultiIngest", ""),
    ("DuplicateDetect", ""),
    ("Apply", "of logs that are plain or encrypted with one key"),
    (
        "ClearFiles",
        "`Apply` leaves no files, so there is nothing to do",
    ),
    ("SuspendImportRPC", "for at most 6 hours"),
    (
        "AddForcePartitionRange",
        "a hint for compactions, which is checked and has no effect",
    ),
    ("RemoveForcePartitionRange", "checked, and has no effect"),
];

const BACKUP: &[Served] = &[(
    "backup",
    "to a directory, S3, GCS or Azure; see [backup.md](../operate/backup.md)",
)];

const CHANGE_DATA: &[Served] = &[
    ("EventFeed", "for TiCDC and [watches](../programs/watch.md)"),
    (
        "EventFeedV2",
        "the same, with the feature `stream-multiplexing`",
    ),
];

const LOG_BACKUP: &[Served] = &[
    ("GetLastFlushTSOfRegion", ""),
    (
        "SubscribeFlushEvent",
        "see [point-in-time.md](../operate/point-in-time.md)",
    ),
    ("FlushNow", ""),
];

const DEADLOCK: &[Served] = &[("GetWaitForEntries", ""), ("Detect", "between stores")];

const DEBUG: &[Served] = &[("Compact", ""), ("CheckRegionConsistency", "")];

const DIAGNOSTICS: &[Served] = &[("search_log", ""), ("server_info", "")];

/// Returns a section of the coverage page for each service.
pub(super) fn coverage() -> String {
    let schema = FileDescriptorSet::parse_from_bytes(kvproto::FILE_DESCRIPTOR_SET)
        .expect("the build has written valid descriptors");

    let mut text = String::new();
    for file in schema.get_file() {
        for service in file.get_service() {
            let name = format!("{}.{}", file.get_package(), service.get_name());
            match name.as_str() {
                "import_sstpb.ImportSST" => text += &section(&name, service, IMPORT_SST),
                "backup.Backup" => text += &section(&name, service, BACKUP),
                "cdcpb.ChangeData" => text += &section(&name, service, CHANGE_DATA),
                "logbackup.LogBackup" => text += &section(&name, service, LOG_BACKUP),
                "deadlock.Deadlock" => text += &section(&name, service, DEADLOCK),
                "debugpb.Debug" => text += &section(&name, service, DEBUG),
                "diagnosticspb.Diagnostics" => text += &section(&name, service, DIAGNOSTICS),
                _ => {}
            }
        }
    }
    text
}

fn section(name: &str, service: &ServiceDescriptorProto, served: &[Served]) -> String {
    let methods = service.get_method();
    let mut text = format!("\n## `{name}`: {} of {}\n\n", served.len(), methods.len());
    text += "| RPC | shape | state | remark |\n|---|---|---|---|\n";

    for method in methods {
        let rpc = method.get_name();
        let shape = shape_of(method);
        text += &match served.iter().find(|(name, _)| *name == rpc) {
            Some((_, remark)) => format!("| {rpc} | {shape} | live | {remark} |\n"),
            None => format!("| {rpc} | {shape} | `UNIMPLEMENTED` |  |\n"),
        };
    }
    text
}

fn shape_of(method: &MethodDescriptorProto) -> &'static str {
    match (method.get_client_streaming(), method.get_server_streaming()) {
        (false, false) => "unary",
        (false, true) => "server stream",
        (true, false) => "client stream",
        (true, true) => "duplex",
    }
}
