//! Crate root: the modules and what they export.
#![doc = include_str!("../README.md")]
#![allow(
    clippy::unwrap_used,
    clippy::missing_panics_doc,
    reason = "only tests and benchmarks use it"
)]

mod executors;
mod exprs;
mod function_script;
mod table;
mod tokens;
mod types;
mod values;

pub use executors::Plan;
pub use exprs::{print_expr, signatures_of};
pub use function_script::{Block, Case, FunctionScript, Outcome, Select};
pub use table::Table;
pub use tokens::Literal;
pub use values::print_cell;
