//! What must never happen in a run, and how often it has.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// So many problems of each kind are printed, and described in the report.
const DESCRIBED_MAX: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Problem {
    WrongValue,
    OutOfMemory,
    /// A server has exited by itself, for another reason than its memory limit.
    Exit,
    /// The watch has ended, or has not caught up.
    Watch,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Problems {
    counts: BTreeMap<Problem, u64>,
    pub(crate) descriptions: Vec<String>,
}

impl Problems {
    pub(crate) fn add(&mut self, problem: Problem, description: String) {
        let count = self.counts.entry(problem).or_default();
        *count += 1;

        if *count <= DESCRIBED_MAX {
            println!("soak: PROBLEM: {description}");
            self.descriptions.push(description);
        }
    }

    pub(crate) fn count(&self, problem: Problem) -> u64 {
        self.counts.get(&problem).copied().unwrap_or(0)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }
}
