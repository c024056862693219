//! The settings of garbage collection.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `[gc]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct GcConfig {
    /// The settings of the collector.
    #[serde(flatten)]
    pub collector: gc::Config,
    /// A negative value stops this store from removing old versions, which `br restore point`
    /// needs while it replays a log. Only the sign matters: all other values mean the same.
    pub ratio_threshold: f64,
}

impl Default for GcConfig {
    fn default() -> Self {
        GcConfig {
            collector: gc::Config::default(),
            ratio_threshold: 1.1,
        }
    }
}

impl GcConfig {
    /// Returns whether `ratio-threshold` has switched GC off.
    pub fn is_paused(&self) -> bool {
        self.ratio_threshold < 0.0
    }
}
