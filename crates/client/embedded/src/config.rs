//! The settings of a database.

use std::time::Duration;

use online_config::ReadableSize;

/// The settings for [`Db::open_with`](crate::Db::open_with).
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) timeout: Duration,
    pub(crate) engine: engine_rocks::Config,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            timeout: Duration::from_secs(20),
            engine: engine_rocks::Config::default(),
        }
    }
}

impl Config {
    /// Sets how long `transact` retries conflicts, and any call an overload. The default is 20 s.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Config {
        self.timeout = timeout;
        self
    }

    /// Sets the size of RocksDB's block cache, at least 1 MiB. The default is 128 MiB.
    #[must_use]
    pub fn block_cache_bytes(mut self, bytes: u64) -> Config {
        self.engine.block_cache_size = ReadableSize(bytes);
        self
    }
}
