//! The SQL functions, one module for each family. [`table`](crate::table) names the function of
//! each signature, and `crates/sql/coprocessor/testdata/functions` has a script for each family.

pub(crate) mod arithmetic;
pub(crate) mod cast;
pub(crate) mod compare;
pub(crate) mod date_arithmetic;
mod date_format;
pub(crate) mod digest;
pub(crate) mod json;
pub(crate) mod like;
pub(crate) mod logic;
pub(crate) mod math;
mod number_cast;
pub(crate) mod regexp;
pub(crate) mod string;
pub(crate) mod time;
pub(crate) mod vector;
