//! The stored forms of raw data, and which requests a store accepts.
// Tests report failure by panicking.
#![allow(clippy::unwrap_used)]

mod acceptance;
mod raw_formats;
