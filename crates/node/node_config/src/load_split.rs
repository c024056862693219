//! The thresholds of load-based split.

use online_config::ReadableSize;
use serde::{Deserialize, Serialize};

/// `[split]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct LoadSplitConfig {
    /// A region whose leader serves this many reads per second for 5 s on a saturated store (see
    /// `cpu-threshold`) is split, so that PD can spread the parts. While reads queue up, a tenth
    /// is enough for a region with most of the store's reads. 0 turns this threshold off.
    pub qps_threshold: u64,
    /// Like `qps-threshold`, for the bytes read per second.
    pub byte_threshold: ReadableSize,
}

impl Default for LoadSplitConfig {
    fn default() -> Self {
        LoadSplitConfig {
            qps_threshold: 3000,
            byte_threshold: ReadableSize::mb(30),
        }
    }
}
