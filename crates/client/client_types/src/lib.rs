//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod key_span;
mod scan;

pub use key_span::KeySpan;
pub use scan::Scan;

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::key_span::{bounds_of, span_above};
    pub use crate::scan::{Direction, ScanParts, parts_of};
}
