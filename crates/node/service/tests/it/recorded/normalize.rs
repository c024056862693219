//! Normalizes a response to the parts that clients act on. The rest may differ: human-readable
//! text, execution details, hints for the server itself, and records that may be merged.

use serde_json::Value;

use super::tree::Tree;

/// Fields that no client acts on, wherever they are.
const IGNORED: [&str; 8] = [
    "exec_details",
    "exec_details_v2",
    "debug_info",
    "versions_to_last_change",
    "last_change_ts",
    "duration_to_last_update_ms",
    "existing_start_ts",
    "existing_commit_ts",
];

/// Clients check only whether these are non-empty.
const WORDS: [&str; 3] = ["abort", "retryable", "error"];

/// The end of a version's key: its timestamp, in hex.
const TS_DIGITS: usize = 16;

/// Removes the parts that may differ from the response to `request`.
pub(super) fn strip(rpc: &str, request: &Tree, reply: &mut Tree) {
    strip_fields(rpc, reply);
    let is_set = |tree: &Tree, field: &str| tree.contains_key(field);
    if is_set(reply, "errors") {
        // Read after success only.
        reply.remove("min_commit_ts");
        reply.remove("one_pc_commit_ts");
    }
    match rpc {
        "KvPrewrite" => {
            let server_chooses =
                is_set(request, "use_async_commit") || is_set(request, "try_one_pc");
            if is_set(reply, "one_pc_commit_ts") || !server_chooses {
                reply.remove("min_commit_ts");
            }
        }
        // The TTL counts down.
        "RawGetKeyTTL" if is_set(reply, "ttl") => drop(reply.insert("ttl".into(), 1.into())),
        "MvccGetByKey" => {
            if let Some(Value::Object(info)) = reply.get_mut("info") {
                strip_records(info);
            }
        }
        _ => {}
    }
}

fn strip_fields(rpc: &str, tree: &mut Tree) {
    tree.retain(|name, _| !IGNORED.contains(&name.as_str()));
    if rpc == "KvScan" {
        tree.remove("commit_ts");
    }
    for (name, value) in tree {
        match value {
            Value::String(words) if WORDS.contains(&name.as_str()) => *words = "…".into(),
            Value::Object(inner) => {
                strip_fields(rpc, inner);
                if name == "conflict" {
                    strip_version(inner);
                }
            }
            Value::Array(items) => {
                let inner = items.iter_mut().filter_map(Value::as_object_mut);
                inner.for_each(|inner| strip_fields(rpc, inner));
                if name == "shared_lock_infos" {
                    items.sort_by_key(Value::to_string);
                }
            }
            _ => {}
        }
    }
}

/// The key of such a conflict is that of a version.
fn strip_version(conflict: &mut Tree) {
    if conflict
        .get("reason")
        .is_some_and(|reason| reason == "RcCheckTs")
        && let Some(Value::String(key)) = conflict.get_mut("key")
    {
        key.truncate(key.len().saturating_sub(TS_DIGITS));
    }
}

/// An unprotected rollback record may be gone, and the value of a rolled-back write may still
/// exist.
fn strip_records(info: &mut Tree) {
    info.remove("values");
    if let Some(Value::Array(writes)) = info.get_mut("writes") {
        let protected = |write: &Value| write["short_value"] == hex::encode("p");
        writes.retain(|write| write["type"] != "Rollback" || protected(write));
        if writes.is_empty() {
            info.remove("writes");
        }
    }
}
