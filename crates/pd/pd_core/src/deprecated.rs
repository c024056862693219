//! Former names of public methods, kept as hidden, deprecated aliases.

use crate::regions::{Acceptance, RegionInfo, RegionTree, Stale};

impl RegionTree {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `check_update`")]
    pub fn judge(&self, new: &RegionInfo) -> std::result::Result<Acceptance, Stale> {
        self.check_update(new)
    }
}
