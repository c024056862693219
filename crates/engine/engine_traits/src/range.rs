//! Ranges of engine keys.

use std::ops::Range;

/// A range of engine keys.
pub type EngineRange = Range<Vec<u8>>;

/// Returns whether two ranges have a key in common.
pub fn overlap(left: &EngineRange, right: &EngineRange) -> bool {
    left.start < right.end && right.start < left.end
}
