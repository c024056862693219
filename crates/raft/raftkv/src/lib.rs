//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod appliers;
mod commands;
mod consistency;
mod destroy_range;
mod disk_state;
mod drain;
mod engine;
mod environment;
mod event_loop;
mod flashback;
mod gaps;
mod inbox;
mod ingest;
mod leadership;
mod log_cleaner;
mod log_writer;
mod maintenance;
mod merge;
pub mod metrics;
mod network;
mod observation;
mod operator_step;
mod options;
mod recovery;
mod regions;
mod replica_read;
mod resolved_ts;
mod results;
mod size_estimate;
mod snapshots;
mod split_check;
mod start;
mod status;
mod store_liveness;
mod threads;
mod traffic;
mod workers;
mod write;

pub use engine::RaftEngine;
pub use environment::{SplitId, SplitIds, Transport};
pub use gaps::{Announcement, GapAnnouncer, GapCause, announce_gap, set_gap_announcer};
pub use inbox::Inbox;
pub use ingest::{Replica, ingest_keys};
pub use leadership::Leading;
pub use network::send_snapshot;
pub use observation::{
    Observation, Observed, RegionListener, Unobservable, checked_snapshot, confirm_leader,
    led_regions_if_changed, observe, read_observed,
};
pub use options::{Options, Pools};
pub use split_check::SplitConfig;
pub use start::Start;
pub use traffic::LoadThresholds;
