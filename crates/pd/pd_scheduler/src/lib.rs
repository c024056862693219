//! Crate root: the modules and their exports. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod error;
mod scheduling;
mod state;

pub use state::file_settings::FileSettings;

/// What only `pd` needs. These items may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::error::{CorruptDocument, Error, Result};
    pub use crate::scheduling::{
        Contact, HeartbeatStream, HotRange, HotRegion, OperatorRequest, Pauses, Rate, Rates,
        RuleStatus, Scheduler, StoreTraffic, Traffic, UnmetRule, run,
    };
    pub use crate::state::{
        documents, evictions, file_settings, format, placement_settings, region_labels, rules,
        schedulers, settings, store_settings,
    };
}
