//! The statistics of one request, grouped as the protocol reports them. They are plain data: the
//! callers do the measuring.
//!
//! Times are in nanoseconds. A stage adds to its field, because a request may pass a stage more
//! than once. Sums saturate.

/// The time breakdown of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TimeDetail {
    /// Time queued in the pool before the first poll.
    pub wait_ns: u64,
    /// Time running on a thread.
    pub process_ns: u64,
    /// Time queued for a thread again after the first poll.
    pub suspend_ns: u64,
    /// Time reading from the engine; part of `process_ns`.
    pub kv_read_ns: u64,
    /// Time waiting between gRPC and the handler.
    pub grpc_wait_ns: u64,
    /// Time that gRPC spent encoding, decoding and dispatching.
    pub grpc_process_ns: u64,
}

impl TimeDetail {
    /// Adds the times of a part.
    pub fn add(&mut self, part: &Self) {
        sum(&mut self.wait_ns, part.wait_ns);
        sum(&mut self.process_ns, part.process_ns);
        sum(&mut self.suspend_ns, part.suspend_ns);
        sum(&mut self.kv_read_ns, part.kv_read_ns);
        sum(&mut self.grpc_wait_ns, part.grpc_wait_ns);
        sum(&mut self.grpc_process_ns, part.grpc_process_ns);
    }
}

/// Operations on one column family.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CfScan {
    /// Operations: gets, seeks, nexts, prevs.
    pub total: u64,
    /// Entries that contributed to the result.
    pub processed: u64,
    /// Bytes of keys and values that were read.
    pub read_bytes: u64,
}

impl CfScan {
    /// Adds the operations of a part.
    pub fn add(&mut self, part: &Self) {
        sum(&mut self.total, part.total);
        sum(&mut self.processed, part.processed);
        sum(&mut self.read_bytes, part.read_bytes);
    }
}

/// The read statistics of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ScanDetail {
    /// Versions that contributed to the result.
    pub processed_versions: u64,
    /// Size of the processed versions: user keys and values.
    pub processed_versions_size: u64,
    /// Versions that were scanned, useful or not.
    pub total_versions: u64,
    /// Size of all scanned versions.
    pub total_versions_size: u64,
    /// Operations on the lock column family.
    pub lock: CfScan,
    /// Operations on the write column family.
    pub write: CfScan,
    /// Operations on the default column family.
    pub data: CfScan,
    /// Tombstones that the engine skipped.
    pub engine_delete_skipped: u64,
    /// Entries that the engine skipped.
    pub engine_key_skipped: u64,
    /// Blocks found in the cache.
    pub block_cache_hits: u64,
    /// Blocks read from disk.
    pub block_reads: u64,
    /// Bytes of the blocks read from disk.
    pub block_read_bytes: u64,
    /// Time reading blocks from disk.
    pub block_read_ns: u64,
    /// Time to get the snapshot.
    pub get_snapshot_ns: u64,
    /// Time until the read index request was proposed.
    pub read_index_propose_wait_ns: u64,
    /// Time until the read index was confirmed.
    pub read_index_confirm_wait_ns: u64,
    /// Time waiting for a thread of the read pool.
    pub read_pool_schedule_wait_ns: u64,
}

impl ScanDetail {
    /// Adds the statistics of a part.
    pub fn add(&mut self, part: &Self) {
        sum(&mut self.processed_versions, part.processed_versions);
        sum(
            &mut self.processed_versions_size,
            part.processed_versions_size,
        );
        sum(&mut self.total_versions, part.total_versions);
        sum(&mut self.total_versions_size, part.total_versions_size);
        self.lock.add(&part.lock);
        self.write.add(&part.write);
        self.data.add(&part.data);
        sum(&mut self.engine_delete_skipped, part.engine_delete_skipped);
        sum(&mut self.engine_key_skipped, part.engine_key_skipped);
        sum(&mut self.block_cache_hits, part.block_cache_hits);
        sum(&mut self.block_reads, part.block_reads);
        sum(&mut self.block_read_bytes, part.block_read_bytes);
        sum(&mut self.block_read_ns, part.block_read_ns);
        sum(&mut self.get_snapshot_ns, part.get_snapshot_ns);
        sum(
            &mut self.read_index_propose_wait_ns,
            part.read_index_propose_wait_ns,
        );
        sum(
            &mut self.read_index_confirm_wait_ns,
            part.read_index_confirm_wait_ns,
        );
        sum(
            &mut self.read_pool_schedule_wait_ns,
            part.read_pool_schedule_wait_ns,
        );
    }
}

/// The time breakdown of a write, in the order of its stages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WriteDetail {
    /// Time waiting for latches.
    pub latch_wait_ns: u64,
    /// Time waiting for the snapshot.
    pub snapshot_ns: u64,
    /// Time computing the modifications.
    pub process_ns: u64,
    /// Time throttled by flow control.
    pub throttle_ns: u64,
    /// Time waiting for pessimistic locks of other transactions.
    pub pessimistic_lock_wait_ns: u64,
    /// Time waiting to be batched with other writes.
    pub store_batch_wait_ns: u64,
    /// Time waiting to be sent to the followers.
    pub propose_send_wait_ns: u64,
    /// Time persisting the Raft log.
    pub persist_log_ns: u64,
    /// Part of `persist_log_ns`: waiting to lead the engine's write group.
    pub raft_db_write_leader_wait_ns: u64,
    /// Part of `persist_log_ns`: syncing.
    pub raft_db_sync_log_ns: u64,
    /// Part of `persist_log_ns`: writing the memtable.
    pub raft_db_write_memtable_ns: u64,
    /// Time from the proposal to the commit.
    pub commit_log_ns: u64,
    /// Time waiting to be applied in a batch.
    pub apply_batch_wait_ns: u64,
    /// Time applying.
    pub apply_log_ns: u64,
    /// Part of `apply_log_ns`: waiting for the engine's mutex.
    pub apply_mutex_lock_ns: u64,
    /// Part of `apply_log_ns`: waiting to lead the engine's write group.
    pub apply_write_leader_wait_ns: u64,
    /// Part of `apply_log_ns`: writing the WAL, and syncing it if requested.
    pub apply_write_wal_ns: u64,
    /// Part of `apply_log_ns`: writing the memtable.
    pub apply_write_memtable_ns: u64,
}

fn sum(total: &mut u64, part: u64) {
    *total = total.saturating_add(part);
}
