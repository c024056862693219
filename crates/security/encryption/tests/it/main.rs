//! Tests of the crate on real directories.

#![expect(
    clippy::unwrap_used,
    reason = "tests may unwrap, also in what they share"
)]

mod crashes;
mod files;
mod keys;
mod setup;
