//! Crate root: module declarations and re-exports.
#![doc = include_str!("../README.md")]

mod context;
mod control;
mod disk_watch;
mod gc;
mod heartbeat;
mod load_split;
pub mod metrics;
mod region_event;
mod region_watch;
mod resolved_ts;
mod resource_groups;
mod scrub;
mod shutdown;
mod split_ids;
mod stale_peers;
mod wiring;

pub use context::{NodeContext, StoreContext};
pub use control::{ControlHandler, control_handler};
pub use disk_watch::start_disk_watch;
pub use gc::{load_safe_point, start_gc};
pub use heartbeat::{FeedReports, HeartbeatSources, first_max_ts_limit, start_heartbeats};
pub use load_split::start_load_split;
pub use region_event::RegionEvent;
pub use region_watch::start_region_watch;
pub use resolved_ts::start_resolved_ts;
pub use resource_groups::follow_resource_groups;
pub use scrub::start_scrub;
pub use shutdown::{ShutdownPhase, ShutdownSequence};
pub use split_ids::PdSplitIds;
pub use stale_peers::start_stale_peer_checks;
pub use wiring::PdWiring;
