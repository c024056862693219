//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod registration;

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::registration::register_without_loss;
}
