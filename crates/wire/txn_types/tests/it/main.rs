//! The bytes that TiKV stores, and the round trips of everything that can be written.
// Tests report failure by panicking.
#![allow(clippy::unwrap_used)]

mod key_vectors;
mod lock_vectors;
mod properties;
mod write_vectors;
