//! The thresholds of load-based split.

use online_config::ReadableSize;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Problem;

/// `[split]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct LoadSplitConfig {
    /// A region whose leader serves this many reads per second for 5 s on a saturated store (see
    /// `cpu-threshold`) is split, so that PD can spread the parts. While reads queue up, a tenth
    /// is enough for a region with most of the store's reads. 0 turns this threshold off.
    pub qps_threshold: u64,
    /// Like `qps-threshold`, for the bytes read per second.
    pub byte_threshold: ReadableSize,
    /// Regions are split by load only while a gRPC thread or the whole process uses this share of
    /// its CPU, or while reads queue up in the read pool. From 0 to 1. With 0 they are split
    /// however idle the store is.
    pub cpu_threshold: f64,
}

impl Default for LoadSplitConfig {
    fn default() -> Self {
        LoadSplitConfig {
            qps_threshold: 3000,
            byte_threshold: ReadableSize::mb(30),
            cpu_threshold: 0.8,
        }
    }
}

impl LoadSplitConfig {
    pub(crate) fn validate(&self, problems: &mut Vec<Problem>) {
        if !(0.0..=1.0).contains(&self.cpu_threshold) {
            let value = self.cpu_threshold.to_string();
            problems.push(Problem::new(
                "split.cpu-threshold",
                &value,
                "must be from 0 to 1",
            ));
        }
    }
}
