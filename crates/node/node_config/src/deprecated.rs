//! Deprecated aliases of renamed public items.

use crate::Config;

impl Config {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `effective`")]
    pub fn in_force(&self) -> Config {
        self.effective()
    }
}
