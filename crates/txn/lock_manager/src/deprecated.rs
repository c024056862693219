//! Deprecated aliases of public items that were renamed.

use kvproto_core::deadlock::WaitForEntry;
use runtime::Runtime;

use crate::{Deadlock, Detector, DetectorLimits};

impl Deadlock {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `cycle`")]
    #[must_use]
    pub fn circle(&self) -> Vec<WaitForEntry> {
        self.cycle()
    }
}

impl Detector {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `standalone`")]
    pub fn alone(limits: DetectorLimits, runtime: &Runtime) -> Self {
        Self::standalone(limits, runtime)
    }
}
