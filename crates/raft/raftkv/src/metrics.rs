//! Metrics of this crate, with TiKV's names where the series is the same.
//!
//! No metric may carry a region label. Stores in the same process share the metrics.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use kvproto::eraftpb::MessageType;
use kvproto::raft_serverpb::RaftMessage;
use prometheus::core::Collector;
use prometheus::{
    Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, exponential_buckets,
    register_histogram, register_histogram_vec, register_int_counter, register_int_counter_vec,
    register_int_gauge_vec,
};

static PROPOSALS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!(
        "tikv_raftstore_proposal_total",
        "Requests submitted to regions, by type",
        &["type"]
    )
    .expect("a series is registered once")
});

/// Write proposals.
pub(crate) static WRITES: LazyLock<IntCounter> =
    LazyLock::new(|| PROPOSALS.with_label_values(&["normal"]));
/// Reads that went through the peer because there was no lease or the request named another term.
pub(crate) static READS: LazyLock<IntCounter> =
    LazyLock::new(|| PROPOSALS.with_label_values(&["read_index"]));
/// Admin commands, such as conf changes and splits.
pub(crate) static ADMIN_COMMANDS: LazyLock<IntCounter> =
    LazyLock::new(|| PROPOSALS.with_label_values(&["admin"]));
/// Requested leader transfers.
pub(crate) static TRANSFERS: LazyLock<IntCounter> =
    LazyLock::new(|| PROPOSALS.with_label_values(&["transfer_leader"]));

static REPLICA_READS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!(
        "tikv_raftstore_replica_read_total",
        "Reads served without the leader lease: by read index on a follower, or at or below the safe timestamp on any replica",
        &["type"]
    )
    .expect("a series is registered once")
});

pub(crate) static FOLLOWER_READS: LazyLock<IntCounter> =
    LazyLock::new(|| REPLICA_READS.with_label_values(&["follower"]));

pub(crate) static STALE_READS: LazyLock<IntCounter> =
    LazyLock::new(|| REPLICA_READS.with_label_values(&["stale"]));

pub(crate) static LOAD_SPLITS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!(
        "tikv_load_base_split_event",
        "Splits of regions with many reads, by outcome",
        &["type"]
    )
    .expect("a series is registered once")
});

static REGIONS: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    register_int_gauge_vec!(
        "tikv_raftstore_region_count",
        "Number of region replicas and of region leaders on this store",
        &["type"]
    )
    .expect("a series is registered once")
});

/// Replicas on this store.
pub(crate) static REPLICAS: LazyLock<IntGauge> =
    LazyLock::new(|| REGIONS.with_label_values(&["region"]));
/// Leaders on this store.
pub(crate) static LEADERS: LazyLock<IntGauge> =
    LazyLock::new(|| REGIONS.with_label_values(&["leader"]));

static MESSAGES: LazyLock<IntCounterVec> = LazyLock::new(|| {
    register_int_counter_vec!(
        "tikv_raftstore_raft_sent_message_total",
        "Raft messages sent to other stores, by type",
        &["type"]
    )
    .expect("a series is registered once")
});

static ROUNDS: LazyLock<Histogram> = LazyLock::new(|| {
    register_histogram!(
        "tikv_raftstore_round_duration_seconds",
        "Duration of one event loop round: writing and syncing the Raft logs of all regions and applying committed entries",
        exponential_buckets(0.000_02, 2.0, 20).expect("the numbers are above zero")
    )
    .expect("a series is registered once")
});

static REQUESTS: LazyLock<HistogramVec> = LazyLock::new(|| {
    register_histogram_vec!(
        "tikv_storage_engine_async_request_duration_seconds",
        "Duration of a replicated write, and of a read that could not use the lease",
        &["type"],
        exponential_buckets(0.000_02, 2.0, 22).expect("the numbers are above zero")
    )
    .expect("a series is registered once")
});

/// Seconds from the submission of a write to its result.
pub(crate) static WRITE_SECONDS: LazyLock<Histogram> =
    LazyLock::new(|| REQUESTS.with_label_values(&["write"]));

/// Seconds from the submission of a read to its snapshot.
pub(crate) static SNAPSHOT_SECONDS: LazyLock<Histogram> =
    LazyLock::new(|| REQUESTS.with_label_values(&["snapshot"]));

/// Seconds from the commit of a write to its result.
pub(crate) static APPLY_SECONDS: LazyLock<Histogram> = LazyLock::new(|| {
    register_histogram!(
        "tikv_raftstore_apply_log_duration_seconds",
        "Time from the commit of a write until its leader has applied it",
        exponential_buckets(0.000_02, 2.0, 22).expect("the numbers are above zero")
    )
    .expect("a series is registered once")
});

pub(crate) static REJECTED_SNAPSHOTS: LazyLock<IntCounter> = LazyLock::new(|| {
    register_int_counter!(
        "tikv_raftstore_snapshot_rejected_total",
        "Snapshots that this store has received and not accepted"
    )
    .expect("a series is registered once")
});

/// The sizes in region heartbeats.
pub(crate) static REGION_SIZE: LazyLock<Histogram> = LazyLock::new(|| {
    register_histogram!(
        "tikv_raftstore_region_size",
        "Approximate size of a region in bytes, at each of its heartbeats",
        exponential_buckets(1_048_576.0, 2.0, 16).expect("the numbers are above zero")
    )
    .expect("a series is registered once")
});

thread_local! {
    static SENT_BY_KIND: RefCell<BTreeMap<&'static str, IntCounter>> = RefCell::default();
}

/// Counts a message sent to another store.
pub(crate) fn sent(message: &RaftMessage) {
    let kind = match message.get_message().get_msg_type() {
        MessageType::MsgAppend => "append",
        MessageType::MsgAppendResponse => "append_resp",
        MessageType::MsgRequestPreVote => "prevote",
        MessageType::MsgRequestPreVoteResponse => "prevote_resp",
        MessageType::MsgRequestVote => "vote",
        MessageType::MsgRequestVoteResponse => "vote_resp",
        MessageType::MsgSnapshot => "snapshot",
        MessageType::MsgHeartbeat => "heartbeat",
        MessageType::MsgHeartbeatResponse => "heartbeat_resp",
        MessageType::MsgTransferLeader => "transfer_leader",
        MessageType::MsgTimeoutNow => "timeout_now",
        MessageType::MsgReadIndex => "read_index",
        MessageType::MsgReadIndexResp => "read_index_resp",
        _ => "other",
    };

    // The lookup by label would take a lock that all Raft threads share.
    SENT_BY_KIND.with_borrow_mut(|counters| {
        let find = || MESSAGES.with_label_values(&[kind]);
        counters.entry(kind).or_insert_with(find).inc();
    });
}

/// Records the duration of one event loop round.
pub(crate) fn round(took: Duration) {
    ROUNDS.observe(took.as_secs_f64());
}

/// Returns all metrics of this crate.
pub fn all() -> Vec<&'static dyn Collector> {
    vec![
        &*PROPOSALS,
        &*REPLICA_READS,
        &*LOAD_SPLITS,
        &*REGIONS,
        &*MESSAGES,
        &*ROUNDS,
        &*REQUESTS,
        &*APPLY_SECONDS,
        &*REGION_SIZE,
        &*REJECTED_SNAPSHOTS,
    ]
}
