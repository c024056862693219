//! The numbers that a database stores beside its data, each a big-endian `u64` under a local key.

use engine_traits::{Cf, KvEngine, WriteBatch as _, WriteOptions};

use crate::failure::Failure;
use crate::{Error, Result};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Record {
    /// No commit and no GC safe point is above this timestamp.
    TimestampLimit,
    /// The approximate bytes of the data after a GC pass.
    CollectedSize,
}

impl Record {
    pub(crate) fn read(self, engine: &impl KvEngine) -> Result<Option<u64>> {
        let stored = engine.get(Cf::Raft, self.key());
        let Some(bytes) = stored.map_err(Error::of_engine)? else {
            return Ok(None);
        };

        match bytes.try_into() {
            Ok(bytes) => Ok(Some(u64::from_be_bytes(bytes))),
            Err(_) => Err(Error::Corrupt(format!("the record {self:?} is malformed"))),
        }
    }

    /// Returns after the sync.
    pub(crate) fn write(
        self,
        engine: &impl KvEngine,
        number: u64,
        failure: &Failure,
    ) -> Result<()> {
        let mut batch = engine.write_batch();
        batch.put(Cf::Raft, self.key(), &number.to_be_bytes());

        failure.observe(engine.write(batch, &WriteOptions::SYNCED))
    }

    fn key(self) -> &'static [u8] {
        match self {
            Record::TimestampLimit => &[keys::LOCAL_PREFIX, 0xe0],
            Record::CollectedSize => &[keys::LOCAL_PREFIX, 0xe1],
        }
    }
}
