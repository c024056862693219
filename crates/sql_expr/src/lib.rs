//! Crate root: the modules and what they export.
#![doc = include_str!("../README.md")]

mod build;
mod call;
mod expr;
mod functions;
mod lazy;
mod types;

pub use build::DEPTH_MAX;
pub use expr::{BATCH_ROWS_MAX, Expr, Values, all_rows};
