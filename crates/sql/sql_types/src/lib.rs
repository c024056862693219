//! Crate root: the modules and what they export.
#![doc = include_str!("../README.md")]

pub mod chunk;
pub mod collation;
mod column;
mod context;
pub mod datum;
pub mod datum_flag;
pub mod decimal;
mod error;
pub mod field_type;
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
pub use meter::{Interruption, Meter, Pace, TIME_SLICE, memory_limit_exceeded};
pub use real::real_text;
pub use text::{is_continuation, push_char, push_display, take_char, take_prefix, trim_space};
pub use time::{Duration, Time};
pub use value::{Value, sort_word, vector_elements, write_sort_key};
