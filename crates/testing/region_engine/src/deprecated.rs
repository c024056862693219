//! Former names of public items, kept for compatibility.

use kv::WriteOutcome;
use kvproto_core::kvrpcpb::Context;
use runtime::Rng;
use txn_types::Key;

use crate::{Behaviour, Loss, RegionEngine};

#[doc(hidden)]
#[deprecated(note = "renamed to `Behaviour`")]
pub type Manners = Behaviour;

impl Loss {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `outcome`")]
    #[must_use]
    pub fn fate(self) -> WriteOutcome {
        self.outcome()
    }
}

impl RegionEngine {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `take_request_contexts`")]
    #[must_use]
    pub fn asked(&self) -> Vec<Context> {
        self.take_request_contexts()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `perturb`")]
    pub fn stir(&self, rng: &Rng, keys: &[Key]) {
        self.perturb(rng, keys);
    }
}
