//! The scenarios. Each compares measurements with their goals.
//!
//! Goals are ratios within one run on one machine, or absolute sizes, durations and rates. A
//! scenario that needs a program that is not installed reports this in its line.

mod backup;
mod bulk_load;
mod change_feed;
mod cluster;
mod counts;
mod experiment;
mod failover;
mod feed_latency;
mod filters;
mod flow_control;
mod garbage;
mod http_api;
mod large_store;
mod latency;
mod line;
mod loads;
mod lock_memory;
mod mode_loads;
mod modes;
mod overload;
mod pd_scale;
mod pipeline;
mod pushdown;
mod reads;
mod region_layer;
mod regions;
mod release;
mod replication;
mod rivals;
mod rust_client;
mod security;
mod service;
mod slow_filters;
mod sql;
mod three_nodes;
mod tpch;
mod writes;
mod ycsb;

use anyhow::Context;

use crate::lab::Lab;
use experiment::repeated;
pub use line::{Line, Run, Target, Verdict};

/// A benchmark that can be selected by name.
pub struct Scenario {
    /// The name on the command line and in the report.
    pub name: &'static str,
    /// A one-line description of the measurement.
    pub about: &'static str,
    run: fn(&mut Lab) -> anyhow::Result<Vec<Line>>,
}

/// All scenarios in execution order: those that need an idle machine, then reads, then writes.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "idle-server",
        about: "memory of an idle standalone server, and the time until it is ready",
        run: |lab| repeated(lab, service::idle_server),
    },
    Scenario {
        name: "idle-connections",
        about: "memory per idle connection",
        run: |lab| repeated(lab, service::idle_connections),
    },
    Scenario {
        name: "idle-cpu",
        about: "CPU of three idle servers, against those of the last release",
        run: release::idle_cpu,
    },
    Scenario {
        name: "counts",
        about: "instructions, allocations, system calls and context switches per request",
        run: counts::counts,
    },
    Scenario {
        name: "ycsb",
        about: "go-ycsb on 12 regions, against TiKV",
        run: ycsb::even_layout,
    },
    Scenario {
        name: "ycsb-defaults",
        about: "go-ycsb with default settings and no split by hand, against TiKV",
        run: ycsb::default_layout,
    },
    Scenario {
        name: "ycsb-large",
        about: "go-ycsb on data beyond the block cache and on 64 KB values, against TiKV",
        run: ycsb::large_data,
    },
    Scenario {
        name: "sysbench",
        about: "sysbench through TiDB, against TiKV",
        run: sql::sysbench,
    },
    Scenario {
        name: "tpcc",
        about: "TPC-C through TiDB, against TiKV",
        run: sql::tpcc,
    },
    Scenario {
        name: "tpch",
        about: "the 22 queries of TPC-H through TiDB, against the last release",
        run: tpch::tpch,
    },
    Scenario {
        name: "kv-get",
        about: "KvGet of cached values against an empty RPC",
        run: reads::kv_get,
    },
    Scenario {
        name: "raw-get",
        about: "RawGet of cached values against an empty RPC",
        run: reads::raw_get,
    },
    Scenario {
        name: "batch-kv-get",
        about: "KvGet through BatchCommands against unary KvGet",
        run: reads::batch_kv_get,
    },
    Scenario {
        name: "batch-raw-get",
        about: "RawGet through BatchCommands against unary RawGet",
        run: reads::batch_raw_get,
    },
    Scenario {
        name: "batch-redis",
        about: "RawGet through BatchCommands against Redis GET",
        run: reads::batch_redis,
    },
    Scenario {
        name: "kv-scan",
        about: "KvScan of 1,000 rows against a bare RocksDB iterator",
        run: reads::kv_scan,
    },
    Scenario {
        name: "coprocessor",
        about: "pushed-down scans and aggregations against a bare RocksDB iterator",
        run: pushdown::coprocessor,
    },
    Scenario {
        name: "filters",
        about: "JSON paths, collations and backward scans against their simplest kind",
        run: filters::filters,
    },
    Scenario {
        name: "slow-filters",
        about: "point reads beside costly filters, their cancellation, and their memory",
        run: |lab| repeated(lab, slow_filters::slow_filters),
    },
    Scenario {
        name: "tso",
        about: "TSO throughput of PD, in batches",
        run: service::tso,
    },
    Scenario {
        name: "overload",
        about: "goodput at an offered load of twice the capacity",
        run: overload::overload,
    },
    Scenario {
        name: "latency",
        about: "latencies at half of the capacity, in an open loop",
        run: latency::latency,
    },
    Scenario {
        name: "raw-put-group",
        about: "synced RawPuts per fsync",
        run: writes::raw_put_group,
    },
    Scenario {
        name: "raw-put-etcd",
        about: "synced RawPut against etcd",
        run: writes::raw_put_etcd,
    },
    Scenario {
        name: "raw-put-single",
        about: "one RawPut at a time against fdatasync",
        run: writes::raw_put_single,
    },
    Scenario {
        name: "txn",
        about: "optimistic transaction on one key against RawPut",
        run: writes::txn,
    },
    Scenario {
        name: "rust-client",
        about: "gets and small transactions of our Rust client against tikv-client",
        run: rust_client::rust_client,
    },
    Scenario {
        name: "replication",
        about: "Raft overhead: a server with one replica against one without replication",
        run: replication::replication,
    },
    Scenario {
        name: "three-nodes",
        about: "three servers with three replicas, against etcd with three members",
        run: three_nodes::three_nodes,
    },
    Scenario {
        name: "release",
        about: "CPU and latency of three servers, against those of the last release",
        run: release::release,
    },
    Scenario {
        name: "release-failover",
        about: "idle memory and failover time, against those of the last release",
        run: |lab| repeated(lab, release::release_failover),
    },
    Scenario {
        name: "threads",
        about: "the busiest thread's share of a store's CPU under writes",
        run: |lab| repeated(lab, pipeline::threads),
    },
    Scenario {
        name: "large-store",
        about: "write pauses and periodic work with 5,000 regions and 10,000 SSTs",
        run: large_store::large_store,
    },
    Scenario {
        name: "catch-up",
        about: "memory and write latency while a follower catches up on 2 GiB",
        run: |lab| repeated(lab, pipeline::catch_up),
    },
    Scenario {
        name: "pd-scale",
        about: "memory and failover of PD with 1,000,000 regions",
        run: |lab| repeated(lab, pd_scale::pd_scale),
    },
    Scenario {
        name: "failover",
        about: "region unavailability when the leader store is killed or paused",
        run: |lab| repeated(lab, failover::failover),
    },
    Scenario {
        name: "slow-disks",
        about: "time until all regions have leaders after a kill, with 200 ms per fsync",
        run: |lab| repeated(lab, failover::slow_disks),
    },
    Scenario {
        name: "pd-failover",
        about: "TSO outage when the PD leader is killed",
        run: |lab| repeated(lab, cluster::pd_failover),
    },
    Scenario {
        name: "idle-member",
        about: "memory of an idle server in a cluster, and the time until it is ready",
        run: |lab| repeated(lab, cluster::idle_member),
    },
    Scenario {
        name: "playground",
        about: "startup time of the playground cluster",
        run: |lab| repeated(lab, cluster::playground),
    },
    Scenario {
        name: "rolling-restart",
        about: "write failures and latency during a rolling restart",
        run: |lab| repeated(lab, failover::rolling_restart),
    },
    Scenario {
        name: "idle-regions",
        about: "CPU and memory usage of idle regions",
        run: |lab| repeated(lab, failover::idle_regions),
    },
    Scenario {
        name: "many-idle-regions",
        about: "CPU and memory usage of 100,000 idle regions",
        run: failover::many_idle_regions,
    },
    Scenario {
        name: "splits",
        about: "split rate of empty regions",
        run: |lab| repeated(lab, regions::splits),
    },
    Scenario {
        name: "merges",
        about: "time to merge 2,000 empty regions, and the write pause of a merge",
        run: |lab| repeated(lab, region_layer::merges),
    },
    Scenario {
        name: "replica-reads",
        about: "CPU of follower reads and stale reads, against leader reads",
        run: region_layer::replica_reads,
    },
    Scenario {
        name: "safe-ts",
        about: "lag and CPU cost of the safe timestamp",
        run: region_layer::safe_ts,
    },
    Scenario {
        name: "hot-range",
        about: "time until a hot range is split and spread",
        run: |lab| repeated(lab, region_layer::hot_range),
    },
    Scenario {
        name: "restart",
        about: "recovery time after a crash with a long Raft log",
        run: |lab| repeated(lab, regions::restart),
    },
    Scenario {
        name: "crash-under-load",
        about: "recovery time after a crash with full memtables",
        run: |lab| repeated(lab, regions::crash_under_load),
    },
    Scenario {
        name: "snapshot",
        about: "snapshot throughput for a large region, against sequential disk writes",
        run: |lab| repeated(lab, regions::snapshot),
    },
    Scenario {
        name: "bulk-load",
        about: "whether bulk loads of different keys wait for each other",
        run: bulk_load::bulk_load,
    },
    Scenario {
        name: "backup",
        about: "speed and memory of backup, restore and import of 2 GB, and latency during a backup",
        run: backup::backup,
    },
    Scenario {
        name: "large-backup",
        about: "memory of import, backup and restore of 20 GB; needs 35 GB of disk space",
        run: backup::large_backup,
    },
    Scenario {
        name: "one-phase",
        about: "single-key 1PC against RawPut",
        run: modes::one_phase,
    },
    Scenario {
        name: "async-commit",
        about: "latency of async commit against 2PC",
        run: modes::async_commit,
    },
    Scenario {
        name: "pessimistic-lock",
        about: "latency of a pessimistic lock against a point get",
        run: modes::pessimistic_lock,
    },
    Scenario {
        name: "one-hot-key",
        about: "clients that increment one key, against etcd",
        run: modes::one_hot_key,
    },
    Scenario {
        name: "rolled-back",
        about: "a point get among transactions that were rolled back",
        run: modes::rolled_back,
    },
    Scenario {
        name: "feed-latency",
        about: "time from a commit to its delivery by a watch, at half of the capacity",
        run: |lab| repeated(lab, feed_latency::latency),
    },
    Scenario {
        name: "feed-cost",
        about: "CPU per write with no subscriber, a watch and a log backup, against the last release",
        run: change_feed::cost,
    },
    Scenario {
        name: "feed-idle",
        about: "CPU of a watch over many idle regions",
        run: change_feed::idle,
    },
    Scenario {
        name: "feed-resume",
        about: "a watch that resumes on much older data, against a scan of that data",
        run: change_feed::resume,
    },
    Scenario {
        name: "log-age",
        about: "age of the latest time that a log backup can restore",
        run: change_feed::log_age,
    },
    Scenario {
        name: "security-cost",
        about: "CPU per operation of YCSB A and C with roles, with encryption, and with neither",
        run: security::cost,
    },
    Scenario {
        name: "http-api",
        about: "gets and puts over HTTP on three nodes, beside etcd's HTTP gateway",
        run: http_api::throughput,
    },
    Scenario {
        name: "http-watches",
        about: "memory and CPU of 10,000 idle HTTP watches",
        run: http_api::idle_watches,
    },
    Scenario {
        name: "garbage",
        about: "space reclaimed by GC, and read latency during GC",
        run: |lab| repeated(lab, garbage::garbage),
    },
    Scenario {
        name: "flow-control",
        about: "write stalls of RocksDB under a flood, with flow control and without",
        run: |lab| repeated(lab, flow_control::flow_control),
    },
    Scenario {
        name: "lock-memory",
        about: "memory of in-memory locks and of lock waiters",
        run: |lab| repeated(lab, lock_memory::lock_memory),
    },
    Scenario {
        name: "floors",
        about: "baselines without a goal: RocksDB, raft-engine, fdatasync and Redis",
        run: writes::baselines,
    },
];

/// Runs the scenario called `name`.
pub fn run_scenario(lab: &mut Lab, name: &str) -> anyhow::Result<Vec<Line>> {
    let scenario = SCENARIOS
        .iter()
        .find(|scenario| scenario.name == name)
        .with_context(|| format!("there is no scenario {name}"))?;
    lab.progress
        .say(&format!("{}: {}", scenario.name, scenario.about));
    (scenario.run)(lab)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn names_are_distinct() {
        let names: HashSet<&str> = SCENARIOS.iter().map(|scenario| scenario.name).collect();
        assert_eq!(names.len(), SCENARIOS.len());
    }
}
