//! Judges the keys of a configuration file that this server does not read.
//!
//! A key of upstream PD is only a warning, so that a file written for PD starts this server. Any
//! other is an error: the server would otherwise run with the default of the key that was meant.

use anyhow::bail;
use toml::{Table, Value};

use crate::membership;

/// The keys that this server reads, beside those of the membership.
const KEYS: &[&str] = &[
    "name",
    "data-dir",
    "client-urls",
    "advertise-client-urls",
    "gc-life-time",
    "gc-run-interval",
    "gc-reclaim",
    "separate-keyspaces",
    "log.level",
    "log.format",
    "log.file.filename",
    "log.file.max-size",
    "log.file.max-days",
    "log.file.max-backups",
    "security.cacert-path",
    "security.cert-path",
    "security.key-path",
    "security.cert-allowed-cn",
    "security.cert-allowed-san",
    "security.insecure",
    "security.node-names",
    "security.redact-info-log",
    "security.encryption.allow-plaintext-data",
    "security.encryption.data-encryption-method",
    "security.encryption.data-key-rotation-period",
    "security.encryption.master-key",
    "security.encryption.previous-master-key",
    "replication-mode.replication-mode",
];

/// The keys and the whole sections of upstream PD that have no effect here.
const KEYS_OF_PD: &[&str] = &[
    "auto-compaction-mode",
    "auto-compaction-retention",
    "cluster-version",
    "controller",
    "dashboard",
    "election-interval",
    "enable-grpc-gateway",
    "enable-local-tso",
    "enable-prevote",
    "keyspace",
    "label-property",
    "labels",
    "lease",
    "log-file",
    "log-level",
    "log.development",
    "log.disable-caller",
    "log.disable-error-verbose",
    "log.disable-stacktrace",
    "log.disable-timestamp",
    "log.error-output-path",
    "log.file.buffer-flush-interval",
    "log.file.buffer-size",
    "log.file.compression",
    "log.file.is-buffered",
    "log.sampling",
    "log.timeout",
    "max-concurrent-tso-proxy-streamings",
    "max-request-bytes",
    "metric",
    "micro-service",
    "pd-server",
    "quota-backend-bytes",
    "replication-mode.dr-auto-sync",
    "tick-interval",
    "tso-proxy-recv-from-client-timeout",
    "tso-save-interval",
    "tso-update-physical-interval",
];

/// Returns a warning for each of the `unread` keys of `file`. A key may stand for a whole section.
///
/// # Errors
///
/// Fails with all keys that upstream PD does not have either.
pub(crate) fn check(unread: &[String], file: &Table) -> anyhow::Result<Vec<String>> {
    let mut warnings = Vec::new();
    let mut unknown = Vec::new();

    for key in unread {
        if KEYS_OF_PD.contains(&key.as_str()) {
            warnings.push(format!("{key} is a setting of PD that has no effect here"));
        } else {
            collect_keys(key, value_at(file, key), &mut unknown);
        }
    }

    if !unknown.is_empty() {
        let problems = Vec::from_iter(unknown.iter().map(|key| describe(key)));
        bail!("{}", problems.join("; "));
    }
    Ok(warnings)
}

fn value_at<'a>(table: &'a Table, key: &str) -> Option<&'a Value> {
    match key.split_once('.') {
        None => table.get(key),
        Some((section, rest)) => value_at(table.get(section)?.as_table()?, rest),
    }
}

/// Adds `key` to `keys`, or, if it names a section, the full keys in that section.
fn collect_keys(key: &str, value: Option<&Value>, keys: &mut Vec<String>) {
    let Some(section) = value.and_then(Value::as_table) else {
        keys.push(key.to_owned());
        return;
    };

    for (name, value) in section {
        collect_keys(&format!("{key}.{name}"), Some(value), keys);
    }
}

fn describe(key: &str) -> String {
    let known = [KEYS, membership::KEYS.as_slice(), KEYS_OF_PD].concat();

    // TiKV's name for the CA is closer to `key-path` than to PD's name for it.
    let spelt_as_in_pd = key.replace("security.ca-path", "security.cacert-path");

    let reason = online_config::no_such_key(&spelt_as_in_pd, &known);
    format!("{key}: {reason}")
}
