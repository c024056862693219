//! The settings of the RocksDB that holds the regions' data.

use api_version::ApiVersion;
use online_config::{ReadableDuration, ReadableSize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};

use crate::{Problem, StorageConfig, sizing};

/// A smaller blob would save too little to pay for its blob index and its extra read.
const BLOB_SIZE_MIN: ReadableSize = ReadableSize::kb(1);

/// At this rate a pass over 100 GiB takes 19 days.
const SCRUB_RATE_MIN: ReadableSize = ReadableSize::kb(64);

/// `[rocksdb]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct RocksdbConfig {
    /// The options of RocksDB itself.
    #[serde(flatten, serialize_with = "without_cache")]
    pub engine: engine_rocks::Config,
    /// Values of at least this size are stored in blob files, which compactions do not rewrite.
    /// That saves disk writes and CPU, but they are compressed less and their space is freed later.
    /// At least 1 KiB; 0 keeps new values in the SSTs. A store with TTLs or API V2 has no blobs.
    pub min_blob_size: ReadableSize,
    /// The pause between two passes of the scrub, which reads all data to find damaged files that
    /// no client reads. The first pass begins at most 10 minutes after the start. 0 turns it off.
    pub scrub_interval: ReadableDuration,
    /// The bytes of keys and values that the scrub reads in a second. At least 64 KiB. With the
    /// default, a pass over 1 TiB takes three days.
    pub scrub_bytes_per_sec: ReadableSize,
}

/// Omits the engine's own cache size: the only key for it is `storage.block-cache.capacity`.
fn without_cache<S: Serializer>(
    rocksdb: &engine_rocks::Config,
    serializer: S,
) -> std::result::Result<S::Ok, S::Error> {
    let mut table = toml::Table::try_from(rocksdb).map_err(serde::ser::Error::custom)?;
    table.remove("block-cache-size");
    table.serialize(serializer)
}

impl Default for RocksdbConfig {
    fn default() -> Self {
        RocksdbConfig {
            engine: sizing::underived_rocksdb(),
            min_blob_size: ReadableSize::kb(32),
            scrub_interval: ReadableDuration::hours(24),
            scrub_bytes_per_sec: ReadableSize::mb(4),
        }
    }
}

impl RocksdbConfig {
    /// Returns the size from which values go to blob files, or `None` if none do. None do wherever
    /// values can expire, because the compaction filter that drops expired values sees no blobs.
    pub fn min_blob_bytes(&self, storage: &StorageConfig) -> Option<u64> {
        let bytes = self.min_blob_size.0;

        (bytes > 0 && storage.format() == ApiVersion::V1).then_some(bytes)
    }

    pub(crate) fn validate(&self, storage: &StorageConfig, problems: &mut Vec<Problem>) {
        for problem in self.engine.validate() {
            problems.push(Problem::new("rocksdb", "(section)", problem));
        }

        if self.scrub_bytes_per_sec.0 < SCRUB_RATE_MIN.0 {
            problems.push(Problem::new(
                "rocksdb.scrub-bytes-per-sec",
                &self.scrub_bytes_per_sec.to_string(),
                "must be at least 64KiB; rocksdb.scrub-interval = \"0s\" turns the scrub off",
            ));
        }

        let default_size = RocksdbConfig::default().min_blob_size;
        if self.min_blob_size.0 == 0 || self.min_blob_size == default_size {
            return;
        }

        let requirement = match self.min_blob_bytes(storage) {
            None => "has no effect with storage.enable-ttl or API V2; remove it",
            Some(bytes) if bytes < BLOB_SIZE_MIN.0 => "must be 0 or at least 1KiB",
            Some(_) => return,
        };

        let value = self.min_blob_size.to_string();
        problems.push(Problem::new("rocksdb.min-blob-size", &value, requirement));
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use crate::Config;

    #[test_case("" => Ok(Some(32 << 10)); "default")]
    #[test_case("rocksdb.min-blob-size = '4KiB'" => Ok(Some(4 << 10)); "set")]
    #[test_case("rocksdb.min-blob-size = 0" => Ok(None); "off")]
    #[test_case("storage.enable-ttl = true" => Ok(None); "default with TTL")]
    #[test_case("storage.enable-ttl = true\nrocksdb.min-blob-size = '4KiB'" => Err(()); "with TTL")]
    #[test_case("rocksdb.min-blob-size = 100" => Err(()); "too small")]
    fn min_blob_bytes(file: &str) -> Result<Option<u64>, ()> {
        let config = Config::from_toml(file).map_err(drop)?.config;
        if !config.validate().is_empty() {
            return Err(());
        }

        Ok(config.rocksdb.min_blob_bytes(&config.storage))
    }
}
