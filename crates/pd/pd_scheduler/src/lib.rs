//! Crate root: the modules and their exports. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod error;
mod scheduling;
mod state;

pub use error::{CorruptDocument, Error, Result};
pub use scheduling::{
    Contact, HeartbeatStream, HotRange, HotRegion, OperatorRequest, Pauses, Rate, Rates,
    RuleStatus, Scheduler, StoreTraffic, Traffic, UnmetRule, run,
};
pub use state::file_settings::FileSettings;
pub use state::{
    deletions, documents, evictions, file_settings, format, placement_settings, region_labels,
    rules, schedulers, settings, store_settings,
};
