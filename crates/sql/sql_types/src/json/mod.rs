//! JSON documents.
//!
//! Expressions read the binary form in place (`view`) and write new documents in that form
//! (`build`), so their memory is that of their results. [`Json`] is a tree, the model for the
//! tests and the fuzzer, which takes about thirty times as much.

mod build;
mod contains;
mod edit;
mod merge;
mod order;
mod parse;
mod path;
mod print;
mod select;
#[cfg(test)]
mod tests;
mod tree;
#[cfg(test)]
mod tree_paths;
mod view;

pub use build::{Document, check_depth, write_array, write_object, write_scalar};
pub use contains::contains;
pub use edit::{edit, remove};
pub use merge::{merge_patch, merge_preserve};
pub use parse::{check_syntax, is_valid, parse, unescape};
pub use path::{Edit, Path};
pub use print::print;
pub use select::{find, select};
pub use tree::Json;
pub use view::{Container, JsonRef, Member, View};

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
