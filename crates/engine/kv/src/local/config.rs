//! Settings of a local engine.

/// Limits of a [`LocalEngine`](crate::LocalEngine).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Config {
    /// Maximum bytes of queued and in-flight writes; further writes fail with `ServerIsBusy`. Raise
    /// it for many concurrent large writes. Default 100 MiB.
    pub max_pending_bytes: usize,
    /// Maximum bytes of writes that share one sync. A larger value makes bursts cheaper, but each
    /// write in a burst slower. Default 4 MiB.
    pub max_group_bytes: usize,
    /// Maximum bytes of one write; a larger one is rejected like an oversized Raft entry. Default 8
    /// MiB.
    pub max_write_bytes: usize,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            max_pending_bytes: 100 << 20,
            max_group_bytes: 4 << 20,
            max_write_bytes: 8 << 20,
        }
    }
}

impl Config {
    /// Returns one message per invalid setting. The result is empty if the settings are valid.
    pub fn validate(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (name, value) in [
            ("max-pending-bytes", self.max_pending_bytes),
            ("max-group-bytes", self.max_group_bytes),
            ("max-write-bytes", self.max_write_bytes),
        ] {
            if value == 0 {
                problems.push(format!("{name} is 0, it must be at least 1"));
            }
        }
        if self.max_pending_bytes < self.max_write_bytes {
            problems.push(format!(
                "max-pending-bytes is {}, it must be at least max-write-bytes, {}",
                self.max_pending_bytes, self.max_write_bytes
            ));
        }
        problems
    }
}
