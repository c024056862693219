//! The client on a store with several regions, in virtual time.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod commit;
mod examples;
mod locks;
mod model;
mod raw;
mod world;
