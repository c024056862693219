//! Placement rules: their JSON form, their storage, and the layout of the key space that they and
//! the region labels produce.

mod bundle;
mod layout;
mod set;

pub use self::bundle::{Bundle, RuleSpec};
pub(crate) use self::layout::Layout;
pub use self::set::{RuleSet, are_enabled, plan_edit, stale_rules};
