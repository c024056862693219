//! Crate root. Only the build scripts of the workspace use this crate.
#![doc = include_str!("../README.md")]

#[doc(hidden)]
pub mod internal;
