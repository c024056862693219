//! A `kv::Engine` that simulates the effects of replication for tests. It must never replicate.
#![doc = include_str!("../README.md")]

mod behaviour;
mod changes;
mod engine;
mod flashback;
mod peer;
mod perturb;
mod state;
mod write;

pub use behaviour::{Behaviour, Loss, Writes};
pub use engine::RegionEngine;
