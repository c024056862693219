//! Deprecated aliases of renamed public items.

#[doc(hidden)]
#[deprecated(note = "renamed to `VersionAction`")]
pub use crate::VersionAction as Fate;

#[doc(hidden)]
#[deprecated(note = "renamed to `ScannedRange`")]
pub type Walked = crate::ScannedRange;
