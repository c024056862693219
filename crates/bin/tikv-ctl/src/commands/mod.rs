//! The commands, in the groups of `--help`.

pub(crate) mod bulk;
pub(crate) mod cluster;
pub(crate) mod data;
pub(crate) mod regions;
pub(crate) mod security;
pub(crate) mod storage;
pub(crate) mod transactions;
