//! `cluster.json` in the data directory: what a store remembers of its cluster's PD.
//!
//! With the addresses, a server finds PD after the servers on its command line have been replaced.
//! With the floors, a PD that has lost all its data allocates no id or timestamp twice. The file is
//! a hint: a server starts without it, and a recovery also reads the data (`stored_timestamps`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cluster_control::Floors;
use cluster_control::extension::{Extension as _, StoreProfile};
use parking_lot::Mutex;
use pd_client::{PdClient as _, RpcClient};
use runtime::{Clock, Runtime, Timer};
use serde::{Deserialize, Serialize};

use crate::format_mark::replace_file;
use crate::generation::Generations;

pub(crate) const NAME: &str = "cluster.json";

const REFRESH_INTERVAL: Duration = Duration::from_secs(3);

/// Every so many refreshes read the list of all stores.
const STORES_EVERY: u64 = 10;

/// The file is not rewritten for less progress of the TSO than this.
const TSO_STEP_MS: u64 = 60_000;

/// A burst of range deletions or ingests rewrites it at this interval.
const GAP_STEP_MS: u64 = 100;

/// A start of PD moves the TSO ahead of the clock by less than this.
const USUAL_LEAD_MAX_MS: u64 = 10_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Contents {
    /// The client URLs of the PD members.
    members: BTreeSet<String>,
    /// The client URLs of the servers that can run a member.
    hosts: BTreeSet<String>,
    floors: Floors,
}

/// The file. PD follows a store's floors, so one flipped bit could move the TSO centuries ahead.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Stored {
    #[serde(flatten)]
    contents: Contents,
    /// Earlier versions wrote none.
    floors_checksum: Option<u32>,
}

impl Contents {
    fn floors_checksum(&self) -> u32 {
        let numbers = [self.floors.id, self.floors.tso_ms].map(u64::to_be_bytes);

        crc32fast::hash(numbers.as_flattened())
    }

    fn encode(&self) -> String {
        let stored = Stored {
            contents: self.clone(),
            floors_checksum: Some(self.floors_checksum()),
        };
        serde_json::to_string_pretty(&stored).unwrap_or_default()
    }

    fn decode(bytes: &[u8]) -> serde_json::Result<Contents> {
        let Stored {
            mut contents,
            floors_checksum,
        } = serde_json::from_slice(bytes)?;

        if floors_checksum.is_some_and(|checksum| checksum != contents.floors_checksum()) {
            tracing::warn!(file = NAME, "ignoring damaged floors");
            contents.floors = Floors::default();
        }
        Ok(contents)
    }
}

/// What a store remembers of its cluster.
pub struct ClusterFile {
    dir: PathBuf,
    /// The cluster id and the store id, from the key-value engine.
    identity: Mutex<Option<(u64, u64)>>,
    current: Mutex<Contents>,
    saved: Mutex<Contents>,
    /// The time of the last gap for which the file was written.
    last_gap_ms: AtomicU64,
    /// Not in the file: the embedded PD sets it at each start.
    keeps_lost_pd_writes: AtomicBool,
    /// They have a file of their own, because they are more than a hint.
    pub generations: Arc<Generations>,
}

impl ClusterFile {
    /// Returns the file of the data directory `dir`, without reading it.
    pub fn new(dir: &Path) -> ClusterFile {
        ClusterFile {
            dir: dir.to_owned(),
            identity: Mutex::default(),
            current: Mutex::default(),
            saved: Mutex::default(),
            last_gap_ms: AtomicU64::new(0),
            keeps_lost_pd_writes: AtomicBool::new(false),
            generations: Arc::new(Generations::new(dir)),
        }
    }

    /// Reads the file. An empty store must not call this: a leftover file is not about its cluster.
    pub fn load(&self) {
        let Ok(bytes) = std::fs::read(self.dir.join(NAME)) else {
            return;
        };
        match Contents::decode(&bytes) {
            Ok(contents) => {
                (*self.current.lock(), *self.saved.lock()) = (contents.clone(), contents)
            }
            Err(error) => {
                tracing::warn!(%error, file = NAME, "ignoring the remembered PD addresses")
            }
        }
    }

    /// Records the ids of the store in memory.
    pub fn set_identity(&self, cluster_id: u64, store_id: u64) {
        *self.identity.lock() = Some((cluster_id, store_id));
    }

    /// Returns whether the embedded PD keeps committed changes that the PD leader lacks.
    pub fn keeps_lost_pd_writes(&self) -> bool {
        self.keeps_lost_pd_writes.load(Ordering::Relaxed)
    }

    /// Raises the floors in memory; none falls.
    pub fn raise(&self, floors: Floors) {
        let mut current = self.current.lock();
        current.floors = current.floors.max(floors);
    }

    /// Raises the timestamp floor, in milliseconds.
    pub fn raise_tso(&self, tso_ms: u64) {
        self.raise(Floors { id: 0, tso_ms });
    }

    /// Returns whether the TSO is so far ahead that a PD which starts at the clock would be behind.
    pub fn is_tso_ahead(&self, clock: &Clock) -> bool {
        self.current.lock().floors.tso_ms > clock.unix_millis() + USUAL_LEAD_MAX_MS
    }

    /// Takes the floors of PD's probe. After a jump of the TSO, it waits until they are durable.
    pub async fn follow_pd(self: &Arc<Self>, floors: Floors, runtime: &Runtime) {
        let earlier_ms = self.current.lock().floors.tso_ms;
        self.raise(floors);

        if floors.tso_ms > earlier_ms + USUAL_LEAD_MAX_MS && self.is_tso_ahead(&runtime.clock) {
            self.write_on_a_thread(runtime).await;
        }
    }

    /// Raises the timestamp floor to the time of a gap, and waits until that is durable.
    pub(crate) async fn remember_time(self: &Arc<Self>, tso_ms: u64, runtime: &Runtime) {
        self.raise_tso(tso_ms);

        let advance = |last_ms| (tso_ms >= last_ms + GAP_STEP_MS).then_some(tso_ms);
        if self
            .last_gap_ms
            .try_update(Ordering::SeqCst, Ordering::SeqCst, advance)
            .is_ok()
        {
            self.write_on_a_thread(runtime).await;
        }
    }

    async fn write_on_a_thread(self: &Arc<Self>, runtime: &Runtime) {
        let file = Arc::clone(self);
        let write = async move { file.write_changes(0) };

        // The thread fails only if the server is stopping.
        let _ = runtime.spawner.spawn_dedicated("floors", write).await;
    }

    /// Updates the addresses of the members, and writes the file if it has changed.
    pub fn save(&self, pd: &RpcClient) {
        let members = pd.members().take_members().into_iter();
        self.current.lock().members = members.flat_map(|mut it| it.take_client_urls()).collect();

        self.write_changes(TSO_STEP_MS);
    }

    fn write_changes(&self, tso_step_ms: u64) {
        let mut saved = self.saved.lock();
        let current = self.current.lock().clone();

        let mut compared = current.clone();
        if current.floors.tso_ms < saved.floors.tso_ms + tso_step_ms {
            compared.floors.tso_ms = saved.floors.tso_ms;
        }
        if compared == *saved {
            return;
        }
        match replace_file(&self.dir, NAME, &current.encode()) {
            Ok(()) => *saved = current,
            // The disk watch reports a full disk.
            Err(error) => tracing::debug!(%error, file = NAME, "failed to write the PD addresses"),
        }
    }

    /// Keeps the file up to date. It blocks on disk IO and never completes.
    pub async fn keep_current(self: Arc<Self>, pd: RpcClient, timer: Timer) {
        for round in (0..STORES_EVERY).cycle() {
            if round == 1
                && let Ok(stores) = pd.get_all_stores(true).await
            {
                let profiles = stores.iter().filter_map(StoreProfile::of);
                self.current.lock().hosts = profiles.flat_map(|it| it.pd_urls).collect();

                // TiKV's PD sends no probes with its floors.
                if let Ok(now) = pd.get_tso(1).await {
                    self.raise_tso(now.physical());
                }
            }
            self.save(&pd);
            self.generations.save_reports();
            timer.sleep(REFRESH_INTERVAL).await;
        }
    }
}

impl pd_group::Host for ClusterFile {
    fn identity(&self) -> Option<(u64, u64)> {
        *self.identity.lock()
    }

    fn floors(&self) -> Floors {
        self.current.lock().floors
    }

    fn generations(&self) -> BTreeMap<u64, u64> {
        match self.identity() {
            Some((_, store_id)) => self.generations.known(store_id),
            None => BTreeMap::new(),
        }
    }

    fn record_generation(&self, store_id: u64, generation: u64) {
        self.generations.record(store_id, generation);
    }

    fn is_old_copy(&self) -> bool {
        self.identity()
            .is_some_and(|(_, store_id)| self.generations.is_old_copy(store_id))
    }

    fn set_keeps_lost_pd_writes(&self, is_kept: bool) {
        self.keeps_lost_pd_writes.store(is_kept, Ordering::Relaxed);
    }

    fn pd_urls(&self) -> Vec<String> {
        let current = self.current.lock();
        let others = current.hosts.difference(&current.members);
        current.members.iter().chain(others).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floors_count_unless_their_checksum_differs() {
        let floors_of = |text: &str| Contents::decode(text.as_bytes()).unwrap().floors;

        let of_earlier_version = r#"{"floors": {"id": 9, "tso-ms": 1700000000000}}"#;
        let contents = Contents::decode(of_earlier_version.as_bytes()).unwrap();
        assert_eq!(contents.floors.id, 9);

        let text = contents.encode();
        assert_eq!(floors_of(&text), contents.floors);

        let damaged = text.replace("1700000000000", "9700000000000");
        assert_eq!(floors_of(&damaged), Floors::default());
    }
}
