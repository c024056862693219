//! GC passes and compaction filters on both engines, checked against a model and under crashes.

#![allow(clippy::unwrap_used, reason = "test code")]

mod collector;
mod expiry;
mod golden;
mod histories;
mod keyspaces;
mod large_values;
mod raw_histories;
mod replaced_ranges;
mod store;
