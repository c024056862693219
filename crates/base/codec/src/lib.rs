//! Crate root. The crate holds no state and never allocates based on an unchecked length field.
#![doc = include_str!("../README.md")]

pub mod bytes;
mod error;
pub mod number;

pub use error::{Error, Result};
