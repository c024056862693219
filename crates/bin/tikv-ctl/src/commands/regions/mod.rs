//! Commands that show regions, and change their ranges, replicas and leaders.

pub(crate) mod explain_region;
pub(crate) mod hot;
pub(crate) mod list;
pub(crate) mod operator;
pub(crate) mod region_change;
pub(crate) mod region_table;
