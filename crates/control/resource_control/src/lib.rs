//! Crate root: the modules and what they export.
#![doc = include_str!("../README.md")]

mod background;
mod token_bucket;

pub use background::{BackgroundLimits, Throttle};
pub use token_bucket::{Grant, TokenBucket};
