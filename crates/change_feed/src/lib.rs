//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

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

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::event::{
        End, Event, Gaps, KeyKinds, Mutation, Request, Scanned, SubscriptionId, is_one_pc,
        puts_and_deletes,
    };
    pub use crate::gap_log::{Gap, GapLog, PdGapLog};
    pub use crate::hub::{Hub, HubParts, Limits};
    pub use crate::metrics::all as metrics;
    pub use crate::old_values::{OldValues, OldVersion};
    pub use crate::subscriber::Subscriber;
}
