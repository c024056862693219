//! The client on a store with several regions, in virtual time.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod commit;
mod examples;
mod group_commit;
mod locks;
mod model;
mod raw;
mod read_set;
mod region_lookups;
mod safe_point;
mod world;
