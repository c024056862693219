//! Derives the memory budget of each component from `memory-usage-limit`.
//!
//! A base amount for the process is subtracted first: code, threads, request indexes, PD's
//! metadata. The rest is divided in 32nds, and a component with its own configuration key uses that
//! value instead. The budgets never add up to more than the limit unless those keys say so, in
//! which case startup logs a warning. The budgets of in-memory locks and lock waiters never exceed
//! their share: their keys can only lower them. Memory is allocated on demand, so an idle node
//! stays far below its plan.
//!
//! PD, the HTTP API, feeds and links have no budget of their own here. They borrow from the block
//! cache: see [`MemoryQuotas`].
//!
//! One budget has no key: incoming requests. A message cannot be rejected before gRPC has received
//! all of it, even if it is above the size limit. Only gRPC's own quota stops a message of
//! gigabytes, or hundreds of large messages at once. To do so it cancels a stream of each
//! connection in turn, also those of Raft, so it should be as large as the process can bear. That
//! is a third of the limit: the default limit leaves as much of the machine's memory free.

mod quotas;

use std::fmt::Write as _;

use online_config::ReadableSize;

pub use self::quotas::MemoryQuotas;
use super::{Config, Problem};
use crate::sys;

/// Memory that the process uses besides the component budgets.
const BASE: u64 = 64 << 20;
/// Below this limit the budgets would be too small to be useful.
const LIMIT_MIN: ReadableSize = ReadableSize::mb(256);

/// Denominator of the shares below, which divide what is left after [`BASE`].
const SHARES: u64 = 32;
const BLOCK_CACHE: u64 = 17;
const MEMTABLES: u64 = 5;
const INCOMING: u64 = 4;
const REQUESTS: u64 = 3;
/// Half for in-memory locks, a quarter each for lock waiters and the deadlock detector's wait-for
/// graph.
const LOCKS: u64 = 1;
/// The Raft entries that followers have not applied yet.
const RAFT_BACKLOG: u64 = 1;
/// The cache of recent Raft entries, which takes at most half of this. Requests that finish
/// transactions exceed the request quota into the other half.
const ENTRY_CACHE: u64 = 1;
const _: () = assert!(
    BLOCK_CACHE + MEMTABLES + INCOMING + REQUESTS + LOCKS + RAFT_BACKLOG + ENTRY_CACHE == SHARES,
    "the shares must add up to the whole"
);
const _: () = assert!(
    REQUESTS < INCOMING,
    "the incoming budget must cover a backlog as large as the request quota, plus messages in transit"
);

/// The receive buffers of a gRPC port may take the limit divided by this.
const GRPC_BUFFERS_DIVISOR: u64 = 3;
/// One gRPC message may have the limit divided by this. A lower bound would end the streams of
/// client-go, which packs 128 writes into one message.
const GRPC_MESSAGE_DIVISOR: u64 = 6;
const _: () = assert!(
    GRPC_MESSAGE_DIVISOR == 2 * GRPC_BUFFERS_DIVISOR,
    "decoding a message takes two copies, which must need no more memory than full buffers"
);

/// PD's messages are small, so its port needs no more than a standalone PD has.
const PD_GRPC_MAX: usize = 512 << 20;
/// More memtable memory only makes a restart slower.
const MEMTABLES_MAX: u64 = 1 << 30;
/// More pending writes only increase the latency of each.
const PENDING_WRITES_MAX: u64 = 100 << 20;
/// What the leaders of two other stores may have in flight. With less, a follower that keeps up
/// would drop entries.
const RAFT_BACKLOG_MIN: u64 = 64 << 20;
/// A longer backlog only delays a follower that is to become leader.
const RAFT_BACKLOG_MAX: u64 = 1 << 30;
/// The smallest cache of recent Raft entries: see [`Config::entry_cache_bytes`].
const ENTRY_CACHE_MIN: u64 = 32 << 20;

/// The effective memory budgets, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPlan {
    /// `memory-usage-limit`.
    pub limit: u64,
    /// `storage.block-cache.capacity`.
    pub block_cache: u64,
    /// `rocksdb.write-buffer-limit`.
    pub write_buffers: u64,
    /// `server.grpc-memory-pool-quota`; a last defence, which is not among the budgets.
    pub grpc: u64,
    /// `server.max-grpc-recv-msg-len`, capped by its share of the limit.
    pub grpc_message: u64,
    /// Reserved for requests that have been received but not started.
    pub incoming: u64,
    /// `storage.memory-quota`.
    pub requests: u64,
    /// `storage.scheduler-pending-write-threshold`: a part of `requests`.
    pub pending_writes: u64,
    /// `pessimistic-txn.in-memory-instance-size-limit`, capped by its share of the limit.
    pub memory_locks: u64,
    /// `pessimistic-txn.wait-memory-limit`, capped by its share of the limit. It applies once to
    /// lock waiters and once to the deadlock detector's wait-for graph.
    pub lock_waits: u64,
    /// The cache of recent Raft entries, and the entries that followers have not applied yet.
    pub replication: u64,
}

impl MemoryPlan {
    /// Computes the plan for a configuration.
    pub(crate) fn of(config: &Config) -> MemoryPlan {
        let limit = match config.memory_usage_limit.0 {
            0 => sys::memory_total() / 4 * 3,
            limit => limit,
        };
        let rest = limit.saturating_sub(BASE);
        let set_or = |key: ReadableSize, derived: u64| if key.0 == 0 { derived } else { key.0 };
        let part = |parts: u64| rest / SHARES * parts;
        let storage = &config.storage.storage;
        // Twice the largest write, so that one write in flight does not block the next.
        let requests = part(REQUESTS).max(storage.max_write_size.0.saturating_mul(2));
        let requests = set_or(storage.memory_quota, requests);
        let locks = &config.pessimistic_txn;

        // Under a small limit, the minimums of replication exceed its shares, and the block cache
        // gives up the difference. Below about 450 MiB too little of the cache would remain, so
        // the plan no longer covers a follower with a full backlog.
        let entry_cache = (limit / 64).max(ENTRY_CACHE_MIN);
        let replication = (raft_backlog(limit) + entry_cache).min(rest / 4);
        let shortfall = replication.saturating_sub(part(RAFT_BACKLOG + ENTRY_CACHE));
        let block_cache = part(BLOCK_CACHE).saturating_sub(shortfall);

        // However small the limit, a message can carry the largest write with its framing.
        let two_writes = storage.max_write_size.0.saturating_mul(2);
        let affordable_message = (limit / GRPC_MESSAGE_DIVISOR).max(two_writes);
        let grpc = (limit / GRPC_BUFFERS_DIVISOR).max(two_writes.saturating_mul(2));

        MemoryPlan {
            limit,
            replication,
            block_cache: set_or(config.storage.block_cache.capacity, block_cache),
            write_buffers: set_or(
                config.rocksdb.engine.write_buffer_limit,
                part(MEMTABLES).min(MEMTABLES_MAX),
            ),
            grpc: set_or(config.server.grpc_memory_pool_quota, grpc),
            grpc_message: config
                .server
                .max_grpc_recv_msg_len
                .0
                .min(affordable_message),
            incoming: part(INCOMING),
            requests,
            pending_writes: set_or(
                storage.scheduler_pending_write_threshold,
                (requests / 2).min(PENDING_WRITES_MAX),
            ),
            memory_locks: locks.in_memory_instance_size_limit.0.min(part(LOCKS) / 2),
            lock_waits: locks.wait_memory_limit.0.min(part(LOCKS) / 4),
        }
    }

    /// Returns the budget for the Raft entries that followers have not applied yet.
    pub fn raft_backlog(&self) -> u64 {
        raft_backlog(self.limit)
    }

    /// Returns the quota for the receive buffers of the embedded PD's client port.
    pub fn pd_grpc(&self) -> usize {
        let share = usize::try_from(self.limit / GRPC_BUFFERS_DIVISOR).unwrap_or(usize::MAX);

        // PD does not start with room for fewer than two messages.
        let two_messages = 2 * pd::MESSAGE_BYTES_MAX;
        share.clamp(two_messages, PD_GRPC_MAX)
    }

    /// Returns the sum of all budgets and the base amount.
    pub fn total(&self) -> u64 {
        [
            BASE,
            self.block_cache,
            self.write_buffers,
            self.incoming,
            self.requests,
            self.memory_locks,
            self.lock_waits,
            self.lock_waits,
            self.replication,
        ]
        .into_iter()
        .fold(0, u64::saturating_add)
    }
}

fn raft_backlog(limit: u64) -> u64 {
    let share = limit.saturating_sub(BASE) / SHARES * RAFT_BACKLOG;
    share.clamp(RAFT_BACKLOG_MIN, RAFT_BACKLOG_MAX)
}

/// Rejects a limit that is too small.
pub(crate) fn validate(config: &Config, problems: &mut Vec<Problem>) {
    let limit = config.memory_usage_limit;
    if limit.0 != 0 && limit < LIMIT_MIN {
        let allowed = format!("must be 0 or at least {LIMIT_MIN}");
        problems.push(Problem::new(
            "memory-usage-limit",
            &limit.to_string(),
            allowed,
        ));
    }
}

/// Renders the derivation for the configuration reference.
pub(crate) fn table() -> String {
    let mut text = format!(
        "\n## Memory\n\n\
         `memory-usage-limit` determines the memory budget of each component that has no explicit \
         value. {} is reserved for the process itself and the rest is divided. Clients that send more than \
         the store can hold get a `ServerIsBusy` error. gRPC always receives a message in full, however, \
         so many clients with large writes can briefly push the process above the limit, by up to \
         `server.grpc-memory-pool-quota`.\n\n\
         | limit | `storage.block-cache.capacity` | `rocksdb.write-buffer-limit` | \
         incoming messages | `storage.memory-quota` | of which \
         `storage.scheduler-pending-write-threshold` | `pessimistic-txn.in-memory-instance-size-limit` | \
         `pessimistic-txn.wait-memory-limit`, twice |\n|---|---|---|---|---|---|---|---|\n\
         | share of the rest | at most {BLOCK_CACHE}/{SHARES} | {MEMTABLES}/{SHARES}, at most {} | \
         {INCOMING}/{SHARES} | {REQUESTS}/{SHARES}, at least twice `storage.max-write-size` | half, at most {} \
         | at most {LOCKS}/{} | at most {LOCKS}/{} |\n",
        ReadableSize(BASE),
        ReadableSize(MEMTABLES_MAX),
        ReadableSize(PENDING_WRITES_MAX),
        2 * SHARES,
        4 * SHARES,
    );
    for limit in [256, 1024, 8 << 10, 64 << 10].map(ReadableSize::mb) {
        let plan = MemoryPlan::of(&Config {
            memory_usage_limit: limit,
            ..Config::default()
        });
        let parts = [
            plan.block_cache,
            plan.write_buffers,
            plan.incoming,
            plan.requests,
            plan.pending_writes,
            plan.memory_locks,
            plan.lock_waits,
        ];
        // Writing to a String cannot fail.
        let _ = write!(text, "| {limit} |");
        for part in parts {
            let _ = write!(text, " {} MiB |", part >> 20);
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limited(mib: u64) -> Config {
        Config {
            memory_usage_limit: ReadableSize::mb(mib),
            ..Config::default()
        }
    }

    #[test]
    fn budgets_fit_into_the_limit_and_use_most_of_it() {
        for mib in [256, 300, 512, 1000, 4 << 10, 16 << 10, 64 << 10] {
            let config = limited(mib);
            assert_eq!(config.validate(), []);
            let plan = config.memory_plan();
            assert_eq!(plan.limit, mib << 20);
            assert!(plan.total() <= plan.limit, "{plan:?}");
            assert!(plan.total() * 4 >= plan.limit * 3, "{plan:?}");
            assert!(plan.pending_writes < plan.requests, "{plan:?}");
            // The largest response fits into the request quota and leaves space for other requests.
            let storage = config.storage();
            assert_eq!(storage.validate(), Ok(()));
            assert_eq!(storage.memory_quota.0, plan.requests);
            let response = storage.max_read_bytes() as u64;
            assert!(response + plan.requests / 8 <= plan.requests, "{plan:?}");
            let engine = config.kv_engine();
            assert_eq!(engine.validate(), Vec::<String>::new());
            assert_eq!(engine.block_cache_size.0, plan.block_cache);
            assert_eq!(engine.write_buffer_limit.0, plan.write_buffers);
            let locks = config.pessimistic_txn();
            assert_eq!(locks.validate(), Ok(()));
            assert_eq!(locks.in_memory_instance_size_limit.0, plan.memory_locks);
            assert_eq!(locks.wait_memory_limit.0, plan.lock_waits);
            assert!(plan.lock_waits >= 1 << 20, "{plan:?}");
        }
    }

    #[test]
    fn explicit_values_override_derived_budgets() {
        let mut config = limited(1024);
        config.storage.block_cache.capacity = ReadableSize::mb(7);
        config.storage.storage.memory_quota = ReadableSize::mb(70);
        config.storage.storage.scheduler_pending_write_threshold = ReadableSize::mb(5);
        config.server.grpc_memory_pool_quota = ReadableSize::mb(9);
        config.rocksdb.engine.write_buffer_limit = ReadableSize::mb(11);
        config.pessimistic_txn.in_memory_instance_size_limit = ReadableSize::mb(3);
        config.pessimistic_txn.wait_memory_limit = ReadableSize::mb(2);
        let plan = config.memory_plan();
        let parts = [
            plan.block_cache,
            plan.requests,
            plan.pending_writes,
            plan.grpc,
            plan.write_buffers,
            plan.memory_locks,
            plan.lock_waits,
        ];
        assert_eq!(parts.map(|bytes| bytes >> 20), [7, 70, 5, 9, 11, 3, 2]);
        assert_eq!(config.storage().max_read_bytes(), (70 * 7) << 17);
        config.storage.storage.max_read_size = ReadableSize::mb(10);
        assert_eq!(config.storage().max_read_bytes(), 10 << 20);
    }

    #[test]
    fn grpc_takes_no_more_than_the_default_limit_leaves_free() {
        for machine_mib in [512, 1 << 10, 8 << 10] {
            let plan = limited(machine_mib / 4 * 3).memory_plan();
            let free_bytes = (machine_mib << 20) - plan.limit;

            assert!(plan.grpc <= free_bytes, "{plan:?}");
            assert!(2 * plan.grpc_message <= free_bytes, "{plan:?}");
            assert!(plan.pd_grpc() as u64 <= free_bytes, "{plan:?}");
        }
    }

    #[test]
    fn grpc_accepts_the_batches_of_ordinary_clients() {
        // A batch of 64 writes of 1 MiB, and 16 concurrent writes of 8 MiB.
        let small = limited(512).memory_plan();
        assert!(small.grpc_message > 64 << 20, "{small:?}");
        assert!(small.grpc > 16 * (8 << 20), "{small:?}");

        let large = limited(64 << 10);
        assert_eq!(
            large.memory_plan().grpc_message,
            large.server.max_grpc_recv_msg_len.0
        );
    }

    #[test]
    fn too_small_memory_limit_is_rejected() {
        let problems = limited(100).validate();
        assert_eq!(
            problems[0].to_string(),
            "memory-usage-limit = 100MiB: must be 0 or at least 256MiB"
        );
    }
}
