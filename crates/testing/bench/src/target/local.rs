//! The baseline without the server: RocksDB with the server's options.

use anyhow::Context;
use engine_rocks::{Config, RocksEngine};
use engine_traits::{
    Cf, EngineIterator as _, IterOptions, Iterable as _, KvEngine as _, WriteBatch as _,
    WriteOptions,
};
use tempfile::TempDir;
use txn_types::{Key, TimeStamp, Write, WriteType};

use super::keyspace::{KEYS, SCAN_ROWS, VALUE_BYTES, key};
use crate::random::Random;

/// A commit record in front of a short value: type, start timestamp, tag and length.
const WRITE_RECORD_BYTES: usize = VALUE_BYTES + 13;

/// RocksDB as our server opens it, with the same data.
pub(crate) struct Rocks {
    engine: RocksEngine,
    _home: TempDir,
}

impl Rocks {
    pub(crate) fn open() -> anyhow::Result<Rocks> {
        let home = TempDir::with_prefix("bench-rocks-").context("failed to create a directory")?;
        let engine = RocksEngine::open(home.path().join("db"), &Config::default())?;
        for first in (0..KEYS).step_by(1000) {
            let mut batch = engine.write_batch();
            for number in first..first + 1000 {
                let mut random = Random::new(number);
                batch.put(
                    Cf::Default,
                    &stored(b'r', number),
                    &random.bytes(VALUE_BYTES),
                );
                batch.put(
                    Cf::Write,
                    &versioned(number),
                    &random.bytes(WRITE_RECORD_BYTES),
                );
            }
            engine.write(batch, &WriteOptions::default())?;
        }
        engine.flush(&[Cf::Default, Cf::Write])?;
        Ok(Rocks {
            engine,
            _home: home,
        })
    }

    /// Adds committed rows, as a server stores them.
    pub(crate) fn load(
        &self,
        rows: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
    ) -> anyhow::Result<()> {
        let ts = TimeStamp::new(1 << 58);
        for (key, value) in rows {
            let (mut batch, key) = (self.engine.write_batch(), Key::from_raw(&key).append_ts(ts));
            let record = Write::new(WriteType::Put, ts, Some(value)).to_bytes();
            batch.put(Cf::Write, &[b"z", key.as_encoded()].concat(), &record);
            self.engine.write(batch, &WriteOptions::default())?;
        }
        Ok(self.engine.flush(&[Cf::Write])?)
    }

    /// Iterates over `count` rows of [`Rocks::load`], and copies nothing.
    pub(crate) fn iterate(&self, start: &[u8], count: u64) -> anyhow::Result<u64> {
        let mut iterator = self.engine.iter(Cf::Write, IterOptions::default())?;
        iterator.seek(
            &[
                b"z",
                Key::from_raw(start)
                    .append_ts(TimeStamp::max())
                    .as_encoded(),
            ]
            .concat(),
        )?;
        for _ in 1..count {
            std::hint::black_box((iterator.key(), iterator.value()));
            anyhow::ensure!(iterator.next()?, "a row is missing");
        }
        Ok(count)
    }

    /// Iterates over as many commit records as a KvScan reads, and accesses each key and value.
    pub(crate) fn scan(&self, random: &mut Random) -> anyhow::Result<u64> {
        let start = versioned(random.below(KEYS - SCAN_ROWS));
        let mut iterator = self.engine.iter(Cf::Write, IterOptions::default())?;
        let mut valid = iterator.seek(&start)?;
        let mut rows = 0;
        while valid && rows < SCAN_ROWS {
            std::hint::black_box((iterator.key().to_vec(), iterator.value().to_vec()));
            rows += 1;
            valid = iterator.next()?;
        }
        Ok(rows)
    }
}

/// A key below the data prefix.
fn stored(prefix: u8, number: u64) -> Vec<u8> {
    [b"z", key(prefix, number).as_slice()].concat()
}

/// As long as an encoded user key with a timestamp.
fn versioned(number: u64) -> Vec<u8> {
    [stored(b't', number).as_slice(), &[0; 11 + 8]].concat()
}
