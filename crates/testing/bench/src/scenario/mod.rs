//! The scenarios. Each compares measurements with their goals.
//!
//! Goals are ratios within one run on one machine, or absolute sizes, durations and rates. A
//! scenario that needs a program that is not installed reports this in its line.

mod bulk_load;
mod change_feed;
mod counts;
mod experiment;
mod failover;
mod feed_latency;
mod http_api;
mod http_expiry;
mod http_patterns;
mod line;
mod loads;
mod lock_memory;
mod modes;
mod pushdown;
mod reads;
mod region_layer;
mod regions;
mod release_cpu;
mod release_failover;
mod rivals;
mod security;
mod service;
mod sql;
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
        name: "counts",
        about: "instructions, allocations, system calls and context switches per request",
        run: counts::counts,
    },
    Scenario {
        name: "same-build",
        about: "go-ycsb on two clusters of this build, which shows the error of the method",
        run: release_cpu::against_itself,
    },
    Scenario {
        name: "release-cpu",
        about: "CPU per operation under go-ycsb, against the last release",
        run: release_cpu::all_workloads,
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
        name: "tso",
        about: "TSO throughput of PD, in batches",
        run: service::tso,
    },
    Scenario {
        name: "txn",
        about: "optimistic transaction on one key against RawPut",
        run: modes::txn,
    },
    Scenario {
        name: "release-failover",
        about: "idle memory and failover time, against those of the last release",
        run: |lab| repeated(lab, release_failover::release_failover),
    },
    Scenario {
        name: "failover",
        about: "region unavailability when the leader store is killed or paused",
        run: |lab| repeated(lab, failover::failover),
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
        name: "replica-reads",
        about: "CPU of follower reads and stale reads, against leader reads",
        run: region_layer::replica_reads,
    },
    Scenario {
        name: "hot-range",
        about: "time until a hot range is split and spread",
        run: |lab| repeated(lab, region_layer::hot_range),
    },
    Scenario {
        name: "crash-under-load",
        about: "recovery time after a crash with full memtables",
        run: |lab| repeated(lab, regions::crash_under_load),
    },
    Scenario {
        name: "bulk-load",
        about: "whether bulk loads of different keys wait for each other",
        run: bulk_load::bulk_load,
    },
    Scenario {
        name: "one-phase",
        about: "single-key 1PC against RawPut",
        run: modes::one_phase,
    },
    Scenario {
        name: "pessimistic-lock",
        about: "latency of a pessimistic lock against a point get",
        run: modes::pessimistic_lock,
    },
    Scenario {
        name: "feed-latency",
        about: "time from a commit to its delivery by a watch, at half of the capacity",
        run: |lab| repeated(lab, feed_latency::latency),
    },
    Scenario {
        name: "feed-cost",
        about: "CPU per write with a watch and with a log backup, against a server without them",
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
        name: "http-fencing",
        about: "CPU of HTTP transactions that all compare the same key",
        run: http_patterns::fencing,
    },
    Scenario {
        name: "http-queue",
        about: "CPU to read the head of a queue over HTTP after a million deletions",
        run: http_patterns::queue,
    },
    Scenario {
        name: "http-expiry",
        about: "how late 100,000 keys with a TTL are deleted, on three nodes",
        run: http_expiry::expiry,
    },
    Scenario {
        name: "lock-memory",
        about: "memory of in-memory locks and of lock waiters",
        run: |lab| repeated(lab, lock_memory::lock_memory),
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
