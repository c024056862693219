//! Conversions of the keys of a real PD 8.5.5.

#![allow(clippy::unwrap_used, reason = "these are tests")]

mod export;
mod import;
mod report;
mod sample;
