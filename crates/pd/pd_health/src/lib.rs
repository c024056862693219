//! Crate root: the modules and their exports. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod condition;
mod history;
mod member;
mod names;
mod survey;
mod verdict;

pub use condition::{Condition, Verdict};
pub use member::MemberHealth;
pub use verdict::Report;

/// Items that only the workspace needs. They are not part of the public API.
#[doc(hidden)]
pub mod internal {
    pub use crate::history::{
        Check, Event, History, Job, KEPT_MS, PREFIX as HISTORY_PREFIX, Sample, View,
    };
    pub use crate::survey::{
        BlockingBarrier, Leftovers, LogBackup, Reach, RegionGroups, StoreHealth, StoreStatus,
        Survey,
    };
    pub use crate::verdict::evaluate;
    pub use pd_scheduler::internal::RuleStatus;
}
