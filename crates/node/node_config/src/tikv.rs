//! Compatibility with configuration files written for TiKV: deprecated key names, values outside
//! the supported range, and keys of components that this server does not have.
//!
//! None of these prevents startup unless a guarantee would be lost, and each adjustment logs one
//! warning. A key that both servers have never changes its meaning.

mod rare_keys;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use online_config::ReadableSize;
use toml::{Table, Value};

use self::rare_keys::RARE_KEYS;
use crate::Config;
use crate::config::MESSAGE_OVERHEAD;
use crate::load::{leaves, shown};

/// TiKV's keys with their defaults.
const DEFAULTS: &str = include_str!("tikv.toml");

static KEYS: LazyLock<Vec<String>> = LazyLock::new(|| {
    // A test checks that it is valid TOML.
    let table: Table = toml::from_str(DEFAULTS).unwrap_or_default();
    let with_defaults = leaves(&table).into_iter().map(|(key, _)| key);
    let rare = RARE_KEYS.iter().map(|key| (*key).to_owned());

    with_defaults.chain(rare).collect()
});

/// Deprecated key names, each with the name that overrides it.
const OLDER_NAMES: &[(&str, &str)] = &[
    ("log-file", "log.file.filename"),
    ("log-format", "log.format"),
    ("log-level", "log.level"),
    ("log-rotation-size", "log.file.max-size"),
    (
        "server.snap-max-write-bytes-per-sec",
        "server.snap-io-max-bytes-per-sec",
    ),
];

/// TiKV's limit for the size of a Raft entry, and the key that has its role here.
const ENTRY_SIZE_KEY: &str = "raftstore.raft-entry-max-size";
const WRITE_SIZE_KEY: &str = "storage.max-write-size";
/// TiDB allows no larger row.
const ENTRY_BYTES_MAX: i64 = 128 * MIB;

/// Returns the name under which this server knows a key of an online change.
pub(crate) fn own_name(key: &str) -> &str {
    match key {
        ENTRY_SIZE_KEY => WRITE_SIZE_KEY,
        _ => key,
    }
}

/// Returns the largest write size that the other keys of a file allow.
fn write_bytes_max(file: &[(String, Value)]) -> i64 {
    let bounds = file.iter().filter_map(|(key, value)| {
        let bytes = number(value).filter(|bytes| *bytes > 0)?;
        match key.as_str() {
            "server.max-grpc-recv-msg-len" => Some(bytes - MESSAGE_OVERHEAD as i64),
            "storage.max-read-size" => Some(bytes),
            "storage.memory-quota" => Some(bytes / 2),
            _ => None,
        }
    });

    bounds.fold(ENTRY_BYTES_MAX, i64::min)
}

/// Returns the write size for a file's Raft entry size, which must not make the file invalid.
fn write_size_of(
    entry_size: Value,
    file: &[(String, Value)],
    notes: &mut Vec<String>,
) -> Option<Value> {
    if file.iter().any(|(key, _)| key == WRITE_SIZE_KEY) {
        notes.push(format!(
            "{ENTRY_SIZE_KEY} is ignored because {WRITE_SIZE_KEY} is set"
        ));
        return None;
    }

    let Some(bytes) = number(&entry_size) else {
        notes.push(format!(
            "{ENTRY_SIZE_KEY} is ignored because it is not a size"
        ));
        return None;
    };
    let supported = ReadableSize(bytes.min(write_bytes_max(file)).max(MIB) as u64);
    if supported.0 != bytes as u64 {
        notes.push(format!(
            "{ENTRY_SIZE_KEY} = {}: replaced by {supported}, the nearest supported value",
            shown(&entry_size)
        ));
    }
    Some(Value::String(supported.to_string()))
}

/// The supported range of a key for which TiKV accepts more. A value outside the range is clamped.
/// Values that TiKV rejects too are left to validation.
struct SupportedRange {
    /// A `*` matches one path segment.
    key: &'static str,
    from: i64,
    to: i64,
}

const fn supported(key: &'static str, from: i64, to: i64) -> SupportedRange {
    SupportedRange { key, from, to }
}

const KIB: i64 = 1 << 10;
const MIB: i64 = 1 << 20;
const GIB: i64 = 1 << 30;

const SUPPORTED_RANGES: &[SupportedRange] = &[
    supported("raft-engine.target-file-size", 64 * KIB, GIB),
    supported("raftstore.apply-pool-size", 1, 64),
    supported("raftstore.snap-generator-pool-size", 1, 64),
    supported("raftstore.store-io-pool-size", 1, 64),
    supported("raftstore.store-pool-size", 1, 64),
    supported("readpool.unified.max-thread-count", 1, 1024),
    supported("rocksdb.*.bloom-filter-bits-per-key", 1, 64),
    supported("rocksdb.*.level0-file-num-compaction-trigger", 1, 20),
    supported("rocksdb.*.max-bytes-for-level-base", MIB, 4096 * GIB),
    supported("rocksdb.*.max-write-buffer-number", 2, 64),
    supported("rocksdb.*.target-file-size-base", 64 * KIB, 8 * GIB),
    supported("rocksdb.*.write-buffer-size", 64 * KIB, 8 * GIB),
    supported("rocksdb.info-log-max-size", 64 * KIB, GIB),
    supported("rocksdb.max-background-jobs", 2, 256),
    supported("rocksdb.max-open-files", 64, 1 << 24),
    supported("rocksdb.max-total-wal-size", MIB, 64 * GIB),
    supported("server.background-thread-count", 1, 64),
    supported("server.concurrent-recv-snap-limit", 1, 1024),
    supported("server.concurrent-send-snap-limit", 1, 1024),
    supported("server.grpc-concurrency", 1, 64),
    supported("server.grpc-stream-initial-window-size", 64 * KIB, GIB),
    supported("server.max-grpc-send-msg-len", 1, GIB),
    supported("server.snap-io-max-bytes-per-sec", MIB, i64::MAX),
    supported("storage.scheduler-concurrency", 1, 2 * MIB),
    supported("storage.scheduler-pending-write-threshold", MIB, i64::MAX),
];

/// Renames deprecated keys. If both names are present, the new one wins.
pub(crate) fn renamed(file: Vec<(String, Value)>, notes: &mut Vec<String>) -> Vec<(String, Value)> {
    let given: Vec<String> = file.iter().map(|(key, _)| key.clone()).collect();
    let mut kept = Vec::new();
    for (key, value) in file.iter().cloned() {
        match OLDER_NAMES.iter().find(|(old, _)| *old == key) {
            None if key == ENTRY_SIZE_KEY => {
                let size = write_size_of(value, &file, notes);
                kept.extend(size.map(|size| (WRITE_SIZE_KEY.to_owned(), size)));
            }
            None => kept.push((key, value)),
            Some((old, new)) if given.iter().any(|key| key == new) => {
                notes.push(format!(
                    "{old} is deprecated and ignored because {new} is set"
                ));
            }
            Some((old, new)) => {
                notes.push(format!("{old} is deprecated, use {new}"));
                let value = match number(&value) {
                    // Round up: 0 MiB would disable rotation.
                    Some(bytes) if *old == "log-rotation-size" => {
                        Value::Integer(bytes.saturating_add(MIB - 1) / MIB)
                    }
                    _ => value,
                };
                kept.push(((*new).to_owned(), value));
            }
        }
    }
    kept
}

/// Returns the value to use for `key`, clamped to its supported range.
pub(crate) fn clamped(key: &str, value: Value, notes: &mut Vec<String>) -> Value {
    if key == "storage.max-ts.action-on-invalid-update" && value.as_str() == Some("panic") {
        notes.push(format!(
            "{key} = \"panic\" is treated as \"error\": a request never aborts the server"
        ));
    }
    let range = SUPPORTED_RANGES
        .iter()
        .find(|range| matches(range.key, key));
    let (Some(range), Some(number)) = (range, number(&value)) else {
        return value;
    };
    let nearest = match number {
        // For this key TiKV uses -1 to mean no limit.
        -1 if key == "server.max-grpc-send-msg-len" => range.to,
        // Zero or less has a special meaning for most keys and is invalid for the others.
        ..=0 if !key.ends_with("max-write-buffer-number") => return value,
        i64::MIN..0 => return value,
        number => number.clamp(range.from, range.to),
    };
    if nearest == number {
        return value;
    }
    let replacement = match value {
        Value::String(_) => ReadableSize(nearest.unsigned_abs()).to_string(),
        _ => nearest.to_string(),
    };
    notes.push(format!(
        "{key} = {}: replaced by {replacement}, the nearest supported value",
        shown(&value)
    ));
    Value::Integer(nearest)
}

/// Adjusts combinations of values that TiKV accepts but that conflict here.
pub(crate) fn reconcile(config: &mut Config, notes: &mut Vec<String>) {
    let responses = config.storage.storage.max_read_size.0;
    let needed = ReadableSize(responses.saturating_add(MESSAGE_OVERHEAD));
    let message = &mut config.server.max_grpc_send_msg_len;
    if *message < needed {
        notes.push(format!(
            "server.max-grpc-send-msg-len = {message}: raised to {needed} to cover \
             storage.max-read-size; the key is only validated and has no effect"
        ));
        *message = needed;
    }
    let locks = &mut config.pessimistic_txn;
    if locks.wake_up_delay_duration > locks.wait_for_lock_timeout {
        let (delay, longest) = (locks.wake_up_delay_duration, locks.wait_for_lock_timeout);
        notes.push(format!(
            "pessimistic-txn.wake-up-delay-duration = {delay}: {longest} is used, because no lock request \
             waits longer"
        ));
        locks.wake_up_delay_duration = longest;
    }
}

/// Returns one warning for each section with keys of TiKV that have no effect here. `known` lists
/// this server's keys.
pub(crate) fn without_effect(keys_of_tikv: &[String], known: &[&str]) -> Vec<String> {
    let mut parts_by_section: BTreeMap<&str, Vec<&str>> = BTreeMap::new();

    for key in keys_of_tikv {
        let part = missing_part(key, known);
        let section = part.split('.').next().unwrap_or(part);

        let parts = parts_by_section.entry(section).or_default();
        if !parts.contains(&part) {
            parts.push(part);
        }
    }

    parts_by_section
        .values()
        .map(|parts| format!("TiKV settings without effect here: {}", parts.join(", ")))
        .collect()
}

/// Returns the outermost section of `key` that this server lacks, or else the key.
fn missing_part<'a>(key: &'a str, known: &[&str]) -> &'a str {
    let is_missing = |section: &&str| {
        let prefix = format!("{section}.");
        !known.iter().any(|name| name.starts_with(&prefix))
    };

    let mut sections = key.match_indices('.').map(|(end, _)| &key[..end]);
    sections.find(is_missing).unwrap_or(key)
}

/// Returns whether TiKV has `key`.
pub(crate) fn is_key_of_tikv(key: &str) -> bool {
    // TiKV's two RocksDBs and all their column families have the same keys, which are listed once.
    let mut listed_key = match key.strip_prefix("raftdb.") {
        Some(name) => format!("rocksdb.{name}"),
        None => key.to_owned(),
    };
    for family in [".lockcf.", ".raftcf.", ".writecf."] {
        listed_key = listed_key.replace(family, ".defaultcf.");
    }

    KEYS.contains(&listed_key)
}

/// Returns the error for a key that neither this server nor TiKV has.
pub(crate) fn no_such_key(key: &str, known: &[&str]) -> String {
    let of_tikv = KEYS.iter().map(String::as_str);
    let of_both = Vec::from_iter(known.iter().copied().chain(of_tikv));

    online_config::no_such_key(key, &of_both)
}

/// Parses an integer, or a size in bytes.
fn number(value: &Value) -> Option<i64> {
    match value {
        Value::Integer(number) => Some(*number),
        Value::String(text) => {
            let size: ReadableSize = text.parse().ok()?;
            i64::try_from(size.0).ok()
        }
        _ => None,
    }
}

fn matches(pattern: &str, key: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == key,
        Some((begin, end)) => key
            .strip_prefix(begin)
            .and_then(|rest| rest.strip_suffix(end))
            .is_some_and(|name| !name.contains('.')),
    }
}

#[cfg(test)]
mod tests;
