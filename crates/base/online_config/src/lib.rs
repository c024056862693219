//! Crate root. The crate must never name a key of any particular configuration.
#![doc = include_str!("../README.md")]

mod duration;
mod nearest;
mod number;
mod online;
mod problem;
mod size;
mod text;

pub use duration::{InvalidDuration, ReadableDuration, duration_or_millis};
pub use nearest::no_such_key;
pub use online::{ConfigChange, ConfigValue, Error, OnlineConfig, Result};
pub use problem::ConfigProblem;
pub use size::{InvalidSize, ReadableSize};
pub use text::read_text;
