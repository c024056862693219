//! Deprecated aliases of renamed public items.

use crate::InFlight;

impl InFlight {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `wait_idle`")]
    pub async fn none(&self) {
        self.wait_idle().await;
    }
}
