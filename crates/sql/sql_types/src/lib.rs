//! Crate root: the modules and what they export.
#![doc = include_str!("../README.md")]

pub mod chunk;
pub mod collation;
mod column;
mod context;
pub mod datum;
pub mod decimal;
mod error;
pub mod field_type;
#[doc(hidden)]
pub mod internal;
pub mod json;
mod meter;
mod real;
mod text;
pub mod time;
mod value;

pub use collation::Collation;
pub use column::Column;
pub use context::Context;
pub use decimal::Decimal;
pub use error::{Error, Result, code};
pub use field_type::{EvalType, FieldType};
pub use json::Json;
pub use real::real_text;
pub use time::{Duration, Time};
pub use value::{Value, vector_elements};
