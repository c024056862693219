//! The engines under a node: those that store its data, and those that run its regions.

mod addresses;
mod context;
mod engines;
mod raft;
mod transport;

pub use context::EngineContext;
pub(crate) use context::local;
pub use engines::{
    EngineOptions, Engines, OpenPd, ResizeBackgroundJobs, ResizeCache, RocksEngines,
};
pub use raft::{replicated, replicated_on};
