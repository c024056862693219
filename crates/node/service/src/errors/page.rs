//! Generates and checks `docs/reference/errors.md`: for every request and every error, the fields
//! that carry the error and the clients that read them. `BLESS=1` rewrites the page.
//!
//! The fields come from the responses that the handlers build. The fields that each client reads
//! are listed here, taken from the clients' sources. The test fails if a client that sends a
//! request would miss one of its errors, or if an RPC has no row in [`READ`].

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use protobuf::Message;
use protobuf::reflect::{ReflectFieldRef, ReflectValueRef};

use super::tests::{REGION, errors, name};
use super::{Error, failure};
use crate::message::Response;
use crate::rpc_table;
use crate::rpcs::{live_rpcs, messages};

const CLIENTS: [&str; 3] = ["Go", "Java", "Rust"];
const KEY: &str = "`region_error`, `error`";
const LIST: &str = "`region_error`, `errors`";
const PAIRS: &str = "`region_error`, `pairs`";
const REGION_ONLY: &str = "`region_error`";

/// The fields that [`CLIENTS`] check for an error of each RPC; empty if a client does not call it.
/// The Go column includes TiDB's handling of the responses that client-go passes through.
const READ: &[(&str, [&str; 3])] = &[
    ("KvGet", [KEY, KEY, KEY]),
    (
        "KvBatchGet",
        ["`region_error`, `error`, `pairs`", PAIRS, PAIRS],
    ),
    ("KvScan", ["`region_error`, `error`, `pairs`", PAIRS, PAIRS]),
    ("KvPrewrite", [LIST, LIST, LIST]),
    ("KvCommit", [KEY, KEY, KEY]),
    ("KvCleanup", ["", KEY, ""]),
    ("KvBatchRollback", [KEY, "", KEY]),
    ("KvPessimisticLock", [LIST, "", LIST]),
    ("KVPessimisticRollback", [LIST, LIST, LIST]),
    ("KvFlush", [LIST, "", ""]),
    (
        "KvBufferBatchGet",
        ["`region_error`, `error`, `pairs`", "", ""],
    ),
    ("BroadcastTxnStatus", ["", "", ""]),
    ("GetLockWaitInfo", [KEY, "", ""]),
    ("KvTxnHeartBeat", [KEY, KEY, KEY]),
    ("KvCheckTxnStatus", [KEY, KEY, KEY]),
    ("KvCheckSecondaryLocks", [KEY, "", KEY]),
    ("KvScanLock", [KEY, "", KEY]),
    ("KvResolveLock", [KEY, KEY, KEY]),
    ("KvDeleteRange", [KEY, "", ""]),
    ("KvPrepareFlashbackToVersion", [KEY, "", ""]),
    ("KvFlashbackToVersion", [KEY, "", ""]),
    ("MvccGetByKey", [KEY, "", ""]),
    ("MvccGetByStartTs", [KEY, "", ""]),
    (
        "Coprocessor",
        [
            "`region_error`, `locked`, `other_error`",
            "`region_error`, `locked`, `other_error`",
            "",
        ],
    ),
    ("RawGet", [KEY, KEY, KEY]),
    ("RawBatchGet", [REGION_ONLY, REGION_ONLY, PAIRS]),
    ("RawPut", [KEY, KEY, KEY]),
    ("RawBatchPut", [KEY, KEY, KEY]),
    ("RawDelete", [KEY, KEY, KEY]),
    ("RawBatchDelete", [KEY, KEY, KEY]),
    ("RawDeleteRange", [KEY, KEY, KEY]),
    ("RawScan", [REGION_ONLY, REGION_ONLY, REGION_ONLY]),
    ("RawBatchScan", ["", "", "`region_error`, `kvs`"]),
    ("RawGetKeyTTL", [KEY, KEY, KEY]),
    ("RawChecksum", [REGION_ONLY, "", ""]),
    ("RawCompareAndSwap", [KEY, KEY, KEY]),
    ("UnsafeDestroyRange", ["`error`", "", KEY]),
    ("SplitRegion", [REGION_ONLY, REGION_ONLY, ""]),
    ("ReadIndex", ["", "", ""]),
    ("CheckLeader", ["", "", ""]),
    ("GetStoreSafeTS", ["", "", ""]),
    ("GetHealthFeedback", [REGION_ONLY, "", ""]),
];

const HEAD: &str = "\
# Error responses

This page is for client authors and for diagnosing an error response. An error is useful only in a
field that the client checks: the first table lists the fields that each official client checks,
and the second the fields that each error sets. A test in `crates/node/service` generates both from
the code, and fails if a client would miss an error of a request that it sends.

Region errors concern the region or the store: clients retry elsewhere, retry later or send less.
Key errors concern the keys of the request. A response never has both. Raw reads have no key error
field that raw clients check, so a non-retryable error is reported there as `raft_entry_too_large`,
whatever its cause, because all clients return that error to their callers at once. The cause is in
`region_error.message`.

## Fields that clients check

The letter is the request's column in the second table. An empty cell means that the client does
not send the request.

| request | column | Go | Java | Rust |
|---|---|---|---|---|
";

/// Returns whether the message carries an error, as opposed to a lock or region nested in one.
fn is_error_message(message: &dyn Message) -> bool {
    let name = message.descriptor().full_name();
    ["errorpb.Error", "kvrpcpb.KeyError", "kvrpcpb.KvPair"].contains(&name)
}

/// Returns the paths of the fields that are set, including nested errors:
/// `region_error.server_is_busy`.
fn places(message: &dyn Message) -> Vec<String> {
    let mut all = Vec::new();
    for field in message.descriptor().fields() {
        let name = field.name();
        let mut add = |value: ReflectValueRef<'_>| match value {
            ReflectValueRef::Message(inner) if is_error_message(inner) => {
                all.extend(places(inner).iter().map(|place| format!("{name}.{place}")));
            }
            _ => all.push(name.to_owned()),
        };
        match field.get_reflect(message) {
            ReflectFieldRef::Optional(value) => value.into_iter().for_each(&mut add),
            ReflectFieldRef::Repeated(list) => {
                list.into_iter().for_each(|value| add(value.as_ref()));
            }
            ReflectFieldRef::Map(_) => {}
        }
    }
    // Omit the fields that only explain the others.
    if all.len() > 1 {
        all.retain(|place| !["message", "retryable", "debug_info"].contains(&place.as_str()));
    }
    all.sort();
    all
}

fn error_fields<R: Response + Message>(error: &Error) -> Vec<String> {
    let mut response = R::default();
    response.fail(failure(error, REGION), REGION);
    places(&response)
}

macro_rules! error_fields_by_rpc {
    ($(
        $handler:ident = $future:path: $request:ident => $response:ident $(, batch $case:ident)?;
    )*) => {
        /// Returns the fields that each live unary RPC sets when it fails with `error`.
        fn fields_by_rpc(error: &Error) -> Vec<(&'static str, Vec<String>)> {
            vec![$((
                rpc_table::live(stringify!($handler)).rpc().name,
                error_fields::<messages::$response>(error),
            ),)*]
        }
    };
}

live_rpcs!(error_fields_by_rpc);

fn cell(places: &[String]) -> String {
    let quoted: Vec<String> = places.iter().map(|place| format!("`{place}`")).collect();
    quoted.join(", ")
}

/// Renders the page. RPCs that set the same fields for every error share a column.
fn page() -> String {
    let mut of_rpc: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let (mut rows, mut names): (Vec<String>, Vec<&str>) = (Vec::new(), Vec::new());
    for error in errors() {
        let shown = error.to_string().replace('|', "\\|").replace('\n', " ");
        rows.push(format!("{shown} (`{}`)", name(&error)));
        names.push(name(&error));
        for (rpc, places) in fields_by_rpc(&error) {
            of_rpc.entry(rpc).or_default().push(cell(&places));
        }
    }
    let mut columns: Vec<Vec<String>> = Vec::new();
    let mut text = HEAD.to_owned();
    for (rpc, read) in READ {
        let cells = &of_rpc[rpc];
        let at = columns.iter().position(|column| column == cells);
        let at = at.unwrap_or_else(|| {
            columns.push(cells.clone());
            columns.len() - 1
        });
        let letter = char::from(b'A' + u8::try_from(at).unwrap());
        let _ = writeln!(text, "| {rpc} | {letter} | {} |", read.join(" | "));
    }
    text.push_str("\n## Error fields\n\nOne row for each error, with example values.\n\n| error |");
    for at in 0..columns.len() {
        let _ = write!(text, " {} |", char::from(b'A' + u8::try_from(at).unwrap()));
    }
    let _ = writeln!(text, "\n|---|{}", "---|".repeat(columns.len()));
    let cells_of = |row: usize| -> Vec<&str> {
        let cells = columns.iter().map(|column| column[row].as_str());
        cells.collect()
    };
    for (row, shown) in rows.iter().enumerate() {
        let cells = cells_of(row);
        // Skip further reasons of the same error variant.
        if row > 0 && names[row] == names[row - 1] && cells == cells_of(row - 1) {
            continue;
        }
        let _ = writeln!(text, "| {shown} | {} |", cells.join(" | "));
    }
    text
}

#[test]
fn every_client_sees_every_error_of_its_requests() {
    for error in errors() {
        for (rpc, places) in fields_by_rpc(&error) {
            let row = READ.iter().find(|(name, _)| *name == rpc);
            let (_, read) = row.unwrap_or_else(|| panic!("{rpc} has no row in READ"));
            for (client, fields) in CLIENTS.iter().zip(read) {
                let sees = places.iter().any(|place| {
                    let field = place.split('.').next().unwrap_or_default();
                    fields.contains(&format!("`{field}`"))
                });
                assert!(
                    fields.is_empty() || sees,
                    "{client} does not see the error of {rpc} for {error}: {places:?}"
                );
            }
        }
    }
}

#[test]
fn errors_page_matches_the_code() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/errors.md");
    let text = page();
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    let golden = std::fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(text, golden, "BLESS=1 rewrites {}", path.display());
}
