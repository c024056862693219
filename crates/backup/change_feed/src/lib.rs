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

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use cluster_control::internal::gap_records::Gap;

    pub use crate::event::{
        End, Event, Gaps, KeyKinds, Mutation, RangeRead, ReadPurpose, Request, Scanned,
        SubscriptionId, is_one_pc, puts_and_deletes,
    };
    pub use crate::gap_log::GapStore;
    pub use crate::gaps::CatchUp;
    pub use crate::hub::{Hub, HubParts, Limits};
    pub use crate::metrics::all as metrics;
    pub use crate::old_values::{OldValues, OldVersion};
    pub use crate::subscriber::Subscriber;
}
