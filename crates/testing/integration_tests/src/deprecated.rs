//! Former names of public methods, kept as hidden aliases.

use crate::history::{Bank, Counters, Registers, Timestamps};

impl Bank {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `reject`")]
    pub fn refuse(&mut self, receipt: &str) {
        self.reject(receipt);
    }
}

impl Counters {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `reject`")]
    pub fn refuse(&mut self, name: &str) {
        self.reject(name);
    }
}

impl Registers {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `reject`")]
    pub fn refuse(&mut self, name: &str) {
        self.reject(name);
    }
}

impl Timestamps {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `lower_bound`")]
    pub fn floor(&self) -> u64 {
        self.lower_bound()
    }
}
