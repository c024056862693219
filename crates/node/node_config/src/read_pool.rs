//! The `[readpool]` sections: the threads that serve reads.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::checks::within;
use crate::{Problem, sys};

/// `[readpool]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct ReadPoolConfig {
    /// The unified pool, which serves all reads.
    pub unified: UnifiedReadPoolConfig,
}

/// `[readpool.unified]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct UnifiedReadPoolConfig {
    /// Number of threads in the unified read pool. 0 means 80% of the CPUs, at least 2.
    pub max_thread_count: usize,
}

impl ReadPoolConfig {
    /// Returns the number of read threads.
    pub fn threads(&self) -> usize {
        match self.unified.max_thread_count {
            0 => (sys::cpu_count() * 4 / 5).max(2),
            set => set,
        }
    }

    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        let threads = &self.unified.max_thread_count;
        within(
            problems,
            "readpool.unified.max-thread-count",
            threads,
            &0,
            &1024,
        );
    }
}
