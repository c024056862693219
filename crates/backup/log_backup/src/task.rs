//! A task as a store needs it, and its state in PD.

use cluster_control::log_task;
use cluster_control::log_task::TaskName;
use kvproto::brpb::{CipherInfo, CompressionType, StreamBackupTaskInfo};
use log_format::objects::FlushId;
use log_format::own_task;
use pd_client::RpcClient;
use protobuf::Message as _;
use txn_types::{KeyRange, TimeStamp};

/// What never changes while a task exists.
pub(crate) struct Task {
    pub(crate) name: TaskName,
    pub(crate) info: StreamBackupTaskInfo,
    /// Encoded keys, in ascending order.
    pub(crate) ranges: Vec<KeyRange>,
}

impl Task {
    /// Returns the description of the cluster's task, if it has one.
    pub(crate) async fn find(pd: &RpcClient) -> pd_client::Result<Option<StreamBackupTaskInfo>> {
        let Some((_, value)) = pd.meta_scan(log_task::all_tasks()).await?.pop() else {
            return Ok(None);
        };

        let info = StreamBackupTaskInfo::parse_from_bytes(&value);
        info.map(Some)
            .map_err(|error| pd_client::Error::BadResponse {
                method: "MetaStorage.Get",
                detail: format!("the task of the log backup is malformed: {error}"),
            })
    }

    pub(crate) async fn load(
        pd: &RpcClient,
        info: StreamBackupTaskInfo,
    ) -> pd_client::Result<Task> {
        let name = TaskName(info.get_name().to_owned());

        let pairs = pd.meta_scan(name.ranges()).await?;
        let ranges = pairs
            .iter()
            .map(|(key, value)| name.range_of(key, value).encoded());
        let ranges = ranges.collect();

        Ok(Task { name, info, ranges })
    }

    pub(crate) async fn is_paused(&self, pd: &RpcClient) -> pd_client::Result<bool> {
        Ok(pd.meta_get(&self.name.pause()).await?.is_some())
    }

    pub(crate) async fn global_checkpoint(&self, pd: &RpcClient) -> pd_client::Result<TimeStamp> {
        let value = pd.meta_get(&self.name.global_checkpoint()).await?;
        Ok(log_task::decode_checkpoint(
            value.as_deref(),
            self.info.start_ts,
        ))
    }

    /// Returns whether `tikv-ctl` has started the task, and not BR.
    pub(crate) fn is_own(&self) -> bool {
        self.name.0 == own_task::NAME
    }

    /// Step 1 of [`own_task`].
    pub(crate) async fn record_flush(&self, pd: &RpcClient, id: FlushId) -> pd_client::Result<()> {
        if !self.is_own() {
            return Ok(());
        }

        let key = own_task::chain_key(self.info.start_ts, id.chain);
        pd.meta_put(&key, id.uuid().into_bytes()).await
    }

    /// Returns the last flush that each chain has recorded. It has the number 0 at first.
    pub(crate) async fn last_flushes(&self, pd: &RpcClient) -> pd_client::Result<Vec<FlushId>> {
        if !self.is_own() {
            return Ok(Vec::new());
        }

        let pairs = pd
            .meta_scan(own_task::chain_keys(self.info.start_ts))
            .await?;
        let flushes = pairs.iter().map(|(_, value)| own_task::last_flush(value));
        Ok(flushes.flatten().collect())
    }

    /// Returns why this version cannot record the task, if it cannot.
    pub(crate) fn problem(&self) -> Option<&'static str> {
        let compression = self.info.get_compression_type();

        if self.info.get_security_config().has_master_key_config() {
            Some("encryption with master keys is not supported: use --log.crypter.key-file")
        } else if !matches!(
            compression,
            CompressionType::UNKNOWN | CompressionType::ZSTD
        ) {
            Some("a log can be compressed only with zstd")
        } else {
            None
        }
    }

    pub(crate) fn cipher(&self) -> &CipherInfo {
        self.info.get_security_config().get_plaintext_data_key()
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        let following = self.ranges.partition_point(|range| *range.start <= *key);
        self.ranges[..following]
            .last()
            .is_some_and(|range| range.ends_after(key))
    }

    /// Returns the smallest range with all keys of the task that lie in `bounds`.
    pub(crate) fn hull_within(&self, bounds: &KeyRange) -> Option<KeyRange> {
        let mut parts = self
            .ranges
            .iter()
            .filter_map(|range| range.intersection(bounds));
        let first = parts.next()?;

        Some(match parts.next_back() {
            Some(last) => KeyRange::new(&first.start, &last.end),
            None => first,
        })
    }
}
