//! Finds the highest timestamp in the data of a store, above which a recovered PD must start.
//!
//! `cluster.json` has only what the store had heard from PD when it last wrote the file. A commit
//! above the new PD's timestamps would be invisible, and would conflict with writes of its key.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use api_version::ApiVersion;
use data_files::DataFiles;
use engine_traits::{Cf, EngineIterator as _, IterOptions, KvEngine, Snapshot as _};
use futures::lock::Mutex;
use txn_types::{Key, Lock, TimeStamp, WriteRef};

use crate::bootstrap::{peer_stores, read_ident};
use crate::raft_log::visit_unapplied_puts;
use crate::{Error, Result};

/// The first byte of a raw key under API V2.
const RAW_MODE: u8 = b'r';

/// The year 2200. A later timestamp is a client's mistake, and would leave PD none to allocate.
const PLAUSIBLE_MS_MAX: u64 = 7_258_118_400_000;

/// What a scan has found.
pub struct Scanned {
    /// A physical time above every stored timestamp. It is never 0, which means an unknown floor.
    pub floor_ms: u64,
    /// The stores that share regions with this one, and so may have later timestamps.
    pub peer_stores: BTreeSet<u64>,
}

/// Takes the data directory if its Raft log may be opened, and a known floor in milliseconds.
type Scan = Box<dyn Fn(Option<&Path>, u64) -> Result<Scanned> + Send>;

#[derive(Default)]
struct Sources {
    /// Set while the engine is open.
    scan: Option<Scan>,
    /// Set until the store opens its Raft log. By then it has a timestamp of PD that is above all
    /// entries of earlier runs.
    dir_with_closed_log: Option<PathBuf>,
}

/// A scan holds the lock, so that the store neither opens the log nor closes the engine meanwhile.
#[derive(Default)]
pub struct StoredTimestamps(Mutex<Sources>);

impl StoredTimestamps {
    /// Makes `engine` and the Raft log in `data_dir` the sources of a scan.
    pub async fn attach(&self, engine: impl KvEngine, data_dir: &Path, data_files: DataFiles) {
        let scan = move |data_dir: Option<&Path>, known_ms| {
            Ok(Scanned {
                floor_ms: scan(&engine, data_dir, &data_files, known_ms)?,
                peer_stores: peer_stores(&engine)?,
            })
        };

        *self.0.lock().await = Sources {
            scan: Some(Box::new(scan)),
            dir_with_closed_log: Some(data_dir.to_owned()),
        };
    }

    /// Leaves the Raft log out of later scans, so that the regions can open it.
    pub async fn release_log(&self) {
        self.0.lock().await.dir_with_closed_log = None;
    }

    /// Drops the engine, after any scan in progress.
    pub async fn release_engine(&self) {
        self.0.lock().await.scan = None;
    }

    /// The resulting floor is at least `known_ms`. This blocks on disk IO.
    pub async fn scan(&self, known_ms: u64) -> Result<Scanned> {
        let sources = self.0.lock().await;
        let Some(scan) = &sources.scan else {
            let reason = "it is not open: wait until the server has started".to_owned();
            return Err(Error::from(engine_traits::Error::Engine(reason)));
        };

        scan(sources.dir_with_closed_log.as_deref(), known_ms)
    }
}

fn scan(
    engine: &impl KvEngine,
    data_dir: Option<&Path>,
    data_files: &DataFiles,
    known_ms: u64,
) -> Result<u64> {
    let ident = read_ident(engine)?.unwrap_or_default();
    let api_version = ApiVersion::from(ident.get_api_version());

    let mut floor_ms = known_ms.max(1);
    let mut visit = |cf: Cf, key: &[u8], value: &[u8]| {
        if let Some(ts) = timestamp_of(api_version, cf, key, value)
            && ts.physical() < PLAUSIBLE_MS_MAX
        {
            floor_ms = floor_ms.max(ts.physical() + 1);
        }
    };

    if let Some(data_dir) = data_dir {
        visit_unapplied_puts(engine, data_dir, data_files, &mut visit)?;
    }

    // The locks come first: one that is committed meanwhile has its record in the snapshot below.
    let all_data = keys::DATA_MIN_KEY.to_vec()..keys::DATA_MAX_KEY.to_vec();
    let prefix_bytes = keys::DATA_MIN_KEY.len();
    let options = IterOptions::between(all_data.start.clone(), all_data.end.clone());

    let mut locks = engine.iter(Cf::Lock, options)?;
    locks.seek_to_first()?;
    while locks.valid() {
        visit(Cf::Lock, &locks.key()[prefix_bytes..], locks.value());
        locks.next()?;
    }

    let mut versioned = vec![(Cf::Write, all_data)];
    if api_version == ApiVersion::V2 {
        let raw_data = keys::data_key(&[RAW_MODE])..keys::data_key(&[RAW_MODE + 1]);
        versioned.push((Cf::Default, raw_data));
    }

    // The engine skips the SSTs that have only older versions.
    let known = TimeStamp::compose(known_ms.saturating_sub(1).min(PLAUSIBLE_MS_MAX), 0);
    let snapshot = engine.snapshot();
    for (cf, range) in versioned {
        let mut versions = snapshot.newer_entries(cf, range, known.into_inner())?;

        while let Some((key, value)) = versions.next_entry()? {
            visit(cf, &key[prefix_bytes..], value);
        }
    }

    Ok(floor_ms)
}

/// Returns `None` for an entry without a timestamp. Under API V1 any column family may have those.
fn timestamp_of(api_version: ApiVersion, cf: Cf, key: &[u8], value: &[u8]) -> Option<TimeStamp> {
    let has_version = match cf {
        Cf::Lock => {
            Key::raw_from_encoded(key).ok()?;

            let lock = Lock::parse(value).ok()?;
            return Some(lock.ts.max(lock.min_commit_ts));
        }
        // A rollback hides no data, and has whichever timestamp its client has named.
        Cf::Write => WriteRef::parse(value).ok()?.write_type.is_data(),
        Cf::Default => api_version == ApiVersion::V2 && key.starts_with(&[RAW_MODE]),
        Cf::Raft => false,
    };

    let (encoded, ts) = Key::split_on_ts_for(key).ok()?;
    (has_version && Key::raw_from_encoded(encoded).is_ok()).then_some(ts)
}

#[cfg(test)]
mod tests {
    use engine_mem::MemEngine;
    use engine_traits::{WriteBatch as _, WriteOptions};
    use test_case::test_case;
    use txn_types::{LockType, Write, WriteType};

    use super::*;

    const KNOWN_MS: u64 = 500;

    fn floor_with(cf: Cf, key: &Key, value: &[u8]) -> u64 {
        let engine = MemEngine::new();
        let mut batch = engine.write_batch();
        batch.put(cf, &keys::data_key(key.as_encoded()), value);
        engine.write(batch, &WriteOptions::SYNCED).unwrap();

        scan(&engine, None, &DataFiles::plain(), KNOWN_MS).unwrap()
    }

    #[test_case(WriteType::Put, 900 => 901; "a newer commit")]
    #[test_case(WriteType::Put, 100 => KNOWN_MS; "an older commit")]
    #[test_case(WriteType::Rollback, 900 => KNOWN_MS; "a rollback")]
    #[test_case(WriteType::Put, PLAUSIBLE_MS_MAX => KNOWN_MS; "an absurd timestamp")]
    fn floor_with_a_write_record(write_type: WriteType, commit_ms: u64) -> u64 {
        let key = Key::from_raw(b"k").append_ts(TimeStamp::compose(commit_ms, 3));
        let record = Write::new(write_type, TimeStamp::new(1), None);

        floor_with(Cf::Write, &key, &record.to_bytes())
    }

    /// An async commit has succeeded once all its locks are written.
    #[test]
    fn floor_is_above_the_commit_timestamp_of_a_lock() {
        let mut lock = Lock::new(LockType::Put, b"k".to_vec(), TimeStamp::new(1), 0);
        lock.min_commit_ts = TimeStamp::compose(900, 0);

        assert_eq!(
            floor_with(Cf::Lock, &Key::from_raw(b"k"), &lock.to_bytes()),
            901
        );
    }

    #[test_case(ApiVersion::V1 => None)]
    #[test_case(ApiVersion::V2 => Some(TimeStamp::new(7)))]
    fn raw_key_has_a_timestamp(api_version: ApiVersion) -> Option<TimeStamp> {
        let key = Key::from_raw(b"r\0\0\0k").append_ts(TimeStamp::new(7));

        timestamp_of(api_version, Cf::Default, key.as_encoded(), b"value")
    }
}
