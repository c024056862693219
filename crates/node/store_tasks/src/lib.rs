//! Crate root: module declarations and re-exports.
#![doc = include_str!("../README.md")]

mod context;
mod control;
mod disk_watch;
mod gc;
mod heartbeat;
mod load_split;
mod metrics;
mod node_engine;
mod region_watch;
mod resolved_ts;
mod resource_groups;
mod scrub;
mod shutdown;
mod split_ids;
mod stale_peers;
mod wiring;

pub use control::ControlHandler;
pub use node_engine::{NodeEngine, RegionEvent};
pub use split_ids::PdSplitIds;
pub use wiring::PdWiring;

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::context::{NodeContext, StoreContext};
    pub use crate::control::control_handler;
    pub use crate::disk_watch::start_disk_watch;
    pub use crate::gc::{load_safe_point, start_gc};
    pub use crate::heartbeat::{
        FeedReports, HeartbeatSources, first_max_ts_limit, start_heartbeats,
    };
    pub use crate::load_split::start_load_split;
    pub use crate::region_watch::start_region_watch;
    pub use crate::resolved_ts::start_resolved_ts;
    pub use crate::resource_groups::follow_resource_groups;
    pub use crate::scrub::start_scrub;
    pub use crate::shutdown::{ShutdownPhase, ShutdownSequence};
    pub use crate::stale_peers::start_stale_peer_checks;

    /// The metrics of the store as a whole.
    pub mod metrics {
        pub use crate::metrics::{APPEND_SECONDS, all, refresh};
    }
}
