//! JSON documents.
//!
//! Expressions read the binary form in place (`view`) and write new documents in that form
//! (`build`), so their memory is that of their results. [`Json`] is a tree for other programs,
//! which takes about thirty times as much.

pub(crate) mod build;
pub(crate) mod contains;
pub(crate) mod edit;
pub(crate) mod merge;
mod order;
pub(crate) mod parse;
mod path;
pub(crate) mod print;
pub(crate) mod select;
#[cfg(test)]
mod tests;
mod tree;
mod tree_paths;
pub(crate) mod view;

pub use path::{Edit, Path};
pub use tree::Json;

use crate::{Error, code};

/// The most containers around a value that TiDB allows.
const DEPTH_MAX: usize = 100;

#[cold]
fn too_deep() -> Error {
    Error::sql(
        code::JSON_TOO_DEEP,
        "The JSON document exceeds the maximum depth.",
    )
}
