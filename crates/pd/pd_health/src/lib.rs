//! Crate root: the modules and their exports. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod condition;
mod history;
mod member;
mod names;
mod survey;
mod verdict;

pub use condition::{Condition, Verdict};
pub use history::{Check, Event, History, Job, KEPT_MS, PREFIX as HISTORY_PREFIX, Sample, View};
pub use member::MemberHealth;
pub use survey::{
    BlockingBarrier, Leftovers, LogBackup, Reach, RegionGroups, StoreHealth, StoreStatus, Survey,
};
pub use verdict::{Report, evaluate};
