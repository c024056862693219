//! Tests of the store liveness protocol through the public API.

#![allow(
    clippy::unwrap_used,
    reason = "tests may unwrap, also in helper functions"
)]

mod heartbeats;
mod random;
mod rules;
