//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod annex;
mod error;
mod extension;
pub mod objects;
pub mod own_task;
mod piece;

pub use annex::{Annex, RangeCopy, RangeDigest, seal_document, unseal_document};
pub use error::{Error, Result};
pub use extension::{
    GapReport, copy_number_of, decode_metadata, encode_metadata, prior_checkpoint_of,
    set_copy_number, set_prior_checkpoint, set_term, term_of,
};
pub use piece::{Entries, Piece, PieceBuilder, PieceKind, PieceLocation, read_piece};
