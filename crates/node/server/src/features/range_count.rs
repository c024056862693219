//! Counts the keys of this store that an `UnsafeDestroyRange` would delete.

use std::collections::BTreeSet;

use api_version::ApiVersion;
use cluster_control::range_count::{Bounds, PATH, RangeCount};
use cluster_control::rpc;
use engine_rocks::RocksEngine;
use engine_traits::{Cf, EngineIterator as _, IterOptions, KvEngine, Snapshot};
use futures::FutureExt as _;
use runtime::{Runtime, Shutdown};
use storage::destroyed_ranges;
use store_tasks::StoreContext;
use txn_types::{Key, KeyRange, Lock, TimeStamp, WriteRef};

use super::Services;

/// The first byte of a raw key under API V2.
const RAW_MODE: u8 = b'r';

pub(super) fn start(store: &StoreContext<'_, RocksEngine>, services: &mut Services) {
    let engine = store.regions.kv_engine().clone();
    let api_version = store.config.storage.format();
    let runtime = store.node.runtime.clone();
    let stop = store.node.tasks_stop();

    services.add(move || service(engine.clone(), api_version, runtime.clone(), stop.clone()));
}

fn service<E: KvEngine>(
    engine: E,
    api_version: ApiVersion,
    runtime: Runtime,
    stop: Shutdown,
) -> grpcio::Service {
    rpc::service(PATH, move |bounds: Bounds| {
        let engine = engine.clone();
        let counter = Counter {
            api_version,
            bounds: KeyRange::new(&bounds.start, &bounds.end),
            stop: stop.clone(),
            count: RangeCount::default(),
        };

        let scan = async move { counter.run(&engine.snapshot()) };
        let thread = runtime.spawner.spawn_dedicated("range-count", scan);

        async move { thread.await.map_err(|error| error.to_string())? }.boxed()
    })
}

struct Counter {
    api_version: ApiVersion,
    bounds: KeyRange,
    stop: Shutdown,
    count: RangeCount,
}

impl Counter {
    fn run(mut self, snapshot: &impl Snapshot) -> Result<RangeCount, String> {
        let KeyRange { start, end } = &self.bounds;
        if start.is_empty() || end.is_empty() {
            return Err("both bounds must be given".to_owned());
        }

        for range in destroyed_ranges(self.api_version, start, end) {
            for cf in Cf::DATA {
                self.scan(snapshot, cf, &range)
                    .map_err(|error| error.to_string())?;
            }
        }

        match self.stop.is_triggered() {
            true => Err("the server is stopping".to_owned()),
            false => Ok(self.count),
        }
    }

    fn scan(
        &mut self,
        snapshot: &impl Snapshot,
        cf: Cf,
        range: &KeyRange,
    ) -> engine_traits::Result<()> {
        let options = IterOptions {
            fill_cache: false,
            key_only: true,
            ..IterOptions::between(keys::data_key(&range.start), keys::data_key(&range.end))
        };
        let mut entries = snapshot.iter(cf, options)?;
        entries.seek_to_first()?;

        // Under API V1, a raw key may have the form of a transaction's long value.
        let may_only_look_encoded = (self.api_version, cf) == (ApiVersion::V1, Cf::Default);

        let mut last_user_key = None;
        let mut writers = BTreeSet::new();

        while entries.valid() && !self.stop.is_triggered() {
            let stored_key = &entries.key()[keys::DATA_MIN_KEY.len()..];
            let user_key = self.decode(cf, stored_key);
            let is_older_version = user_key == last_user_key;

            match &user_key {
                None => self.add_unencoded(stored_key),
                Some(user_key) if may_only_look_encoded => {
                    if !is_older_version {
                        writers = start_timestamps(snapshot, user_key)?;
                    }
                    if !Key::decode_ts_from(stored_key).is_ok_and(|ts| writers.contains(&ts)) {
                        self.add_unencoded(stored_key);
                    }
                }
                Some(_) if is_older_version => {}
                Some(user_key) => self.add_encoded(cf, user_key),
            }

            last_user_key = user_key.or(last_user_key);
            entries.next()?;
        }
        Ok(())
    }

    /// Returns the user key, or `None` for a raw key that is stored as it is.
    fn decode(&self, cf: Cf, stored_key: &[u8]) -> Option<Vec<u8>> {
        let encoded = match (self.api_version, cf) {
            (ApiVersion::V1ttl, _) => return None,
            (_, Cf::Lock) => stored_key,
            _ => Key::truncate_ts_for(stored_key).ok()?,
        };

        let user_key = Key::raw_from_encoded(encoded).ok()?;
        (Key::from_raw(&user_key).as_encoded() == encoded).then_some(user_key)
    }

    fn add_unencoded(&mut self, raw_key: &[u8]) {
        self.count.raw_keys += 1;

        if !self.bounds.contains(raw_key) && self.count.raw_key_outside.is_none() {
            self.count.raw_key_outside = Some(raw_key.to_vec());
        }
    }

    fn add_encoded(&mut self, cf: Cf, user_key: &[u8]) {
        let is_raw = self.api_version == ApiVersion::V2 && user_key.starts_with(&[RAW_MODE]);

        match cf {
            Cf::Write => self.count.transactional_keys += 1,
            Cf::Lock => self.count.locks += 1,
            Cf::Default if is_raw => self.count.raw_keys += 1,
            // The long value of a transaction belongs to its write record or its lock.
            Cf::Default | Cf::Raft => {}
        }
    }
}

/// Returns the start timestamps of the transactions that have a lock or a write record on a key.
fn start_timestamps(
    snapshot: &impl Snapshot,
    user_key: &[u8],
) -> engine_traits::Result<BTreeSet<TimeStamp>> {
    let key = keys::data_key(Key::from_raw(user_key).as_encoded());
    let next_key = keys::data_key(Key::from_raw(&[user_key, &[0]].concat()).as_encoded());
    let mut timestamps = BTreeSet::new();

    // What does not parse is a raw value or a shared lock, and neither has a long value.
    if let Some(value) = snapshot.get(Cf::Lock, &key)?
        && let Ok(lock) = Lock::parse(&value)
    {
        timestamps.insert(lock.ts);
    }

    let mut records = snapshot.iter(Cf::Write, IterOptions::between(key, next_key))?;
    records.seek_to_first()?;
    while records.valid() {
        if let Ok(record) = WriteRef::parse(records.value()) {
            timestamps.insert(record.start_ts);
        }
        records.next()?;
    }
    Ok(timestamps)
}
