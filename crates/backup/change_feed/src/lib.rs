//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod backdated;
mod destroyed;
mod event;
mod gap_log;
mod gaps;
mod hub;
mod inbox;
mod lock_tracker;
mod memory;
mod metrics;
mod old_values;
mod round;
mod scan;
mod subscriber;
mod subscription;
mod uncopied;

pub use event::{
    End, Event, Gaps, KeyKinds, Mutation, RangeRead, ReadPurpose, Request, Scanned, SubscriptionId,
    is_one_pc, puts_and_deletes,
};
pub use gap_log::GapStore;
pub use gaps::CatchUp;
pub use hub::{Hub, HubParts, Limits};
pub use metrics::all as metrics;
pub use old_values::{OldValues, OldVersion};
pub use subscriber::Subscriber;
