//! Tests of the crate on real directories.

mod files;
mod keys;
mod setup;
