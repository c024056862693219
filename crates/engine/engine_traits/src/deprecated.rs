//! Deprecated aliases of renamed public items.

#[doc(hidden)]
#[deprecated(note = "renamed to `WriteStall`")]
pub use crate::WriteStall as HeldBack;
