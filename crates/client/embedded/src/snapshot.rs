//! Reads at one timestamp.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use kvproto_core::kvrpcpb::PrewriteRequest;
use txn_types::TimeStamp;

use crate::instance::Services;
use crate::oracle::PinnedTimestamp;
use crate::transaction::Writes;
use crate::{Db, Error, Pairs, Result, Scan, scan};

static NO_WRITES: Writes = Writes::new();

/// The data as of one timestamp. GC keeps all later versions until the snapshot is dropped.
#[derive(Clone)]
pub struct Snapshot {
    /// Dropped before `db`, because it keeps the engine open.
    ts: Arc<PinnedTimestamp>,
    db: Db,
}

impl Snapshot {
    pub(crate) fn new(ts: PinnedTimestamp, db: Db) -> Snapshot {
        let ts = Arc::new(ts);
        Snapshot { ts, db }
    }

    /// Returns the timestamp. The snapshot has exactly the commits at or below it.
    #[must_use]
    pub fn timestamp(&self) -> TimeStamp {
        self.ts.get()
    }

    /// Returns the value of a key.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.read(key.as_ref(), &NO_WRITES).await
    }

    /// Returns those of `keys` that have a value.
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        self.read_all(owned_keys(keys), &NO_WRITES).await
    }

    /// Returns the pairs of a range, as a stream that reads them page by page.
    pub fn scan(&self, scan: impl Into<Scan>) -> Pairs<'_> {
        scan::stream(self, &NO_WRITES, scan.into())
    }

    pub(crate) fn services(&self) -> &Services {
        &self.db.0.services
    }

    /// Returns the value of a key after `writes`.
    pub(crate) async fn read(&self, key: &[u8], writes: &Writes) -> Result<Option<Vec<u8>>> {
        if let Some(value) = writes.get(key) {
            return Ok(value.clone());
        }

        let services = self.services();
        services.failure.check()?;

        let ts = self.timestamp();
        let result = services.call(|store| store.read(key, ts)).await;
        result.map_err(Error::of_read)
    }

    pub(crate) async fn read_all(
        &self,
        keys: Vec<Vec<u8>>,
        writes: &Writes,
    ) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        let mut pairs = BTreeMap::new();

        for key in keys {
            if let Some(value) = self.read(&key, writes).await? {
                pairs.insert(key, value);
            }
        }
        Ok(pairs)
    }

    /// Commits the transaction that has started at this snapshot.
    pub(crate) async fn commit(&self, request: PrewriteRequest) -> Result<TimeStamp> {
        self.db.0.commit(self.ts.clone(), request).await
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Snapshot at {}", self.timestamp())
    }
}

pub(crate) fn owned_keys(keys: impl IntoIterator<Item: AsRef<[u8]>>) -> Vec<Vec<u8>> {
    keys.into_iter().map(|key| key.as_ref().to_vec()).collect()
}
