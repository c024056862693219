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
pub use expr::{BATCH_ROWS_MAX, Expr, Values, all_rows};

/// Items that only the workspace needs. They are not part of the public API.
#[doc(hidden)]
pub mod internal {
    pub use crate::context::EvalContext;
    pub use crate::expr::{eval, filter, into_column};
    pub use crate::table::signatures;
}
