//! The record of the last complete backup, which `tikv-ctl` writes and PD publishes as a metric.

/// The kinds of backups: of transactional keys and of raw keys.
pub const KINDS: [&str; 2] = ["txn", "raw"];

/// Returns the name in PD's global configuration whose value is the Unix time, in decimal seconds,
/// at which the last backup of a kind was completed.
#[must_use]
pub fn config_name(kind: &str) -> String {
    format!("last-backup-{kind}")
}
