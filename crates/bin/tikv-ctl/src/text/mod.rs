//! The text forms of keys, timestamps and results.

pub(crate) mod boundaries;
pub(crate) mod decimal;
pub(crate) mod escape;
pub(crate) mod key;
pub(crate) mod output;
pub(crate) mod progress;
pub(crate) mod tidb_key;
pub(crate) mod timestamp;
