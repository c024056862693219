//! End-to-end tests with real processes, gRPC and clients. The crate's README lists what each
//! module covers.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "these are tests")]
#![allow(
    clippy::result_large_err,
    reason = "the error is the published client's"
)]

mod access;
mod all_slow;
mod bad_input;
mod broken_snapshot;
mod bulk;
mod careless_clients;
mod catch_up;
mod change_feed;
mod clients;
mod coprocessor_cache;
mod coprocessor_results;
mod corrupt_log;
mod corrupt_sst;
mod costly_filters;
mod crash;
mod ctl;
mod ctl_regions;
mod dashboard;
mod data_directory;
mod decommission;
mod diagnostics;
mod disk_full;
mod earlier_data;
mod edges;
mod encryption;
mod failover;
mod failures;
mod first_program;
mod garbage;
mod go_client;
mod graceful_stop;
mod healing;
mod hostile_transactions;
mod hot_regions;
mod http_api;
mod lifecycle;
mod limits;
mod lock_resolution;
mod locks;
mod log_backup;
mod many_regions;
mod merge_and_flashback;
mod merges;
mod mistakes;
mod monitoring;
mod online_settings;
mod operations;
mod packages;
mod pages;
mod pd_bad_input;
mod pd_ctl;
mod pd_fence;
mod pd_members;
mod pd_port;
mod peer_port;
mod pessimistic;
mod placement_rules;
mod playground;
mod raft_space;
mod raw_api;
mod raw_formats;
mod replica_reads;
mod replicas;
mod router;
mod rust_client;
mod safe_defaults;
mod security;
mod servers;
mod shared_bank;
mod slow_log;
mod status;
mod three_servers;
mod torn_wal;
mod transactions;
mod unimplemented;
mod upgrade;
mod verified_time;
mod wire;
