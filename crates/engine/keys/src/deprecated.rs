//! Deprecated aliases of renamed public items.

#[doc(hidden)]
#[deprecated(note = "renamed to `SHORT_VOTE_GUARD_KEY`")]
pub use crate::SHORT_VOTE_GUARD_KEY as BRIEF_PROMISES_KEY;
