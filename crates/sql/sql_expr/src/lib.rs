//! Crate root: the modules and what they export.
#![doc = include_str!("../README.md")]

mod build;
mod cache;
mod call;
mod context;
mod expr;
mod function;
mod functions;
mod lazy;
mod output;
mod params;
mod table;

pub use build::DEPTH_MAX;
pub use context::EvalContext;
pub use expr::{BATCH_ROWS_MAX, Expr, Values, all_rows};
pub use table::signatures;
