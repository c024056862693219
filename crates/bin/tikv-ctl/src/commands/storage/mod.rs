//! Commands that reclaim space and check the stored data.

pub(crate) mod collector;
pub(crate) mod consistency;
pub(crate) mod destroy_range;
pub(crate) mod maintenance;
