//! The tests are in `tests/it`.
#![doc = include_str!("../README.md")]
