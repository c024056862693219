//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod activity;
mod granted;
mod heartbeats;
mod messages;
mod pacing;
mod reachability;
mod received;
mod settings;
mod slowness;
mod stalls;
mod store;
mod watchdog;

pub use heartbeats::{HeartbeatError, Transport, run};
pub use messages::{Heartbeat, HeartbeatResponse, SlownessReport};
pub use received::Supporter;
pub use settings::{CLOCK_DRIFT_MAX, SUPPORT_DURATION_MAX, Settings};
pub use stalls::Stalls;
pub use store::{Liveness, SupportChanges};
pub use watchdog::{STUCK_TIMEOUT, Watchdog};
