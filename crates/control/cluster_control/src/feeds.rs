//! What a store reports about the consumers of its changes.

use serde::{Deserialize, Serialize};

/// What a consumer is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FeedKind {
    /// A stream of the `ChangeData` service: TiCDC or a watch.
    #[default]
    ChangeFeed,
    /// The task of a log backup.
    LogBackup,
}

/// One consumer on one store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct FeedStatus {
    /// What it is.
    pub kind: FeedKind,
    /// The name of a watch or a task, or the address of another client.
    pub name: String,
    /// Its subscriptions that have started.
    pub regions: usize,
    /// Its subscriptions whose incremental scan has not ended.
    pub starting_regions: usize,
    /// It has all commits up to this timestamp.
    pub resolved_ts: u64,
    /// The age of that timestamp when the report was made.
    pub lag_ms: u64,
    /// A region with that timestamp.
    pub slowest_region: u64,
    /// The lock that holds that region back, if one does.
    pub lock: Option<HoldingLock>,
    /// Its part of the store's memory quota.
    pub memory_bytes: usize,
}

/// A lock that keeps a resolved timestamp from advancing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct HoldingLock {
    /// The start timestamp of its transaction.
    pub start_ts: u64,
    /// A key that the transaction has locked, in hexadecimal.
    pub key: String,
}
