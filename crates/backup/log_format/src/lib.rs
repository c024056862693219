//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod annex;
mod error;
mod extension;
mod piece;

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub mod objects;
    pub mod own_task;

    pub use crate::annex::{Annex, RangeCopy, RangeDigest, seal_document, unseal_document};
    pub use crate::error::{Error, Result};
    pub use crate::extension::{
        GapReport, copy_number_of, decode_metadata, encode_metadata, prior_checkpoint_of,
        set_copy_number, set_prior_checkpoint, set_term, term_of,
    };
    pub use crate::piece::{Entries, Piece, PieceBuilder, PieceKind, PieceLocation, read_piece};
}
