//! Detects a data directory that was restored from an old copy, before its replicas can vote.
//!
//! Such a store has forgotten entries that it has acknowledged. With its vote, a replica that never
//! had them can become the leader, and the writes are lost.
//!
//! 1. The directory has a counter, its generation. The store increments it at each start and every
//!    [`ADVANCE_INTERVAL`], so that a snapshot of a running machine becomes old too.
//! 2. The store reports a generation only after it is synced. So no other server knows a higher
//!    one than the directory has, unless the directory was rolled back.
//! 3. PD keeps the reports in its global configuration, which TiKV's PD has too. Embedded PD
//!    members also tell each other, because they must decide before PD has a leader.
//! 4. A starting store that learns of a higher generation quarantines all its replicas, and PD
//!    replaces them. The only store of a cluster serves nevertheless, and begins a new history.
//!
//! Copies of all servers and of PD that were taken while all were stopped agree with each other.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_control::STORE_GENERATION_PREFIX;
use engine_traits::KvEngine;
use parking_lot::Mutex;
use pd_client::{PdClient as _, RpcClient};
use runtime::Timer;
use serde::{Deserialize, Serialize};

use crate::format_mark::replace_file;
use crate::{Error, Result, history};

const FILE_NAME: &str = "generation.json";

const ADVANCE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Contents {
    /// The generation of this directory.
    own: u64,
    /// The highest generation that embedded PD members have reported, by store id.
    reported: BTreeMap<u64, u64>,
}

#[derive(Default)]
struct State {
    /// `own` is never ahead of the file.
    contents: Contents,
    /// Whether the start-up check is over.
    is_checked: bool,
}

/// Where a server's PD keeps its data.
#[derive(Clone, Copy, PartialEq)]
pub enum PdLocation {
    /// A copy of the only server has PD's data too, so the generation would show nothing.
    Embedded,
    /// PD has a directory of its own.
    Separate,
}

/// The generation of a data directory, and those that it knows of other stores.
pub struct Generations {
    dir: PathBuf,
    state: Mutex<State>,
    /// What the file has. The lock is held during a write.
    saved: Mutex<Contents>,
}

impl Generations {
    /// Returns the generations of the data directory `dir`, without reading them.
    pub fn new(dir: &Path) -> Generations {
        Generations {
            dir: dir.to_owned(),
            state: Mutex::default(),
            saved: Mutex::default(),
        }
    }

    /// Reads the file. A directory without one, as of an earlier version, has generation 0.
    pub fn load(&self) -> Result<()> {
        let unreadable = |error: io::Error| Error::Unusable {
            path: self.dir.clone(),
            reason: format!(
                "cannot read {FILE_NAME}: {error}; if you remove the file, PD replaces all replicas of this store"
            ),
        };
        let bytes = match std::fs::read(self.dir.join(FILE_NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            read => read.map_err(unreadable)?,
        };
        let contents: Contents =
            serde_json::from_slice(&bytes).map_err(|error| unreadable(error.into()))?;

        self.state.lock().contents = contents.clone();
        *self.saved.lock() = contents;
        Ok(())
    }

    /// Returns the known generations by store id, for the other PD members.
    pub(crate) fn known(&self, own_store_id: u64) -> BTreeMap<u64, u64> {
        let contents = &self.state.lock().contents;
        let mut known = contents.reported.clone();
        known.insert(own_store_id, contents.own);
        known
    }

    /// Records the generation that a PD member reports for a store, which may be this one.
    pub(crate) fn record(&self, store_id: u64, generation: u64) {
        let reported = &mut self.state.lock().contents.reported;
        let highest = reported.entry(store_id).or_default();
        *highest = generation.max(*highest);
    }

    /// Returns whether the directory is an old copy whose replicas are not quarantined yet.
    pub(crate) fn is_old_copy(&self, own_store_id: u64) -> bool {
        let state = self.state.lock();
        let reported = state.contents.reported.get(&own_store_id);
        !state.is_checked && reported > Some(&state.contents.own)
    }

    /// Quarantines all replicas if the directory is an old copy, and then starts a new generation.
    /// The regions must not be open yet.
    pub async fn check(
        &self,
        store_id: u64,
        engine: &impl KvEngine,
        pd: &RpcClient,
        location: PdLocation,
    ) -> Result<()> {
        if location == PdLocation::Separate
            || self.is_old_copy(store_id)
            || has_other_stores(pd, store_id).await?
        {
            self.compare_and_advance(store_id, engine, pd).await?;
        }

        self.state.lock().is_checked = true;
        Ok(())
    }

    async fn compare_and_advance(
        &self,
        store_id: u64,
        engine: &impl KvEngine,
        pd: &RpcClient,
    ) -> Result<()> {
        let reported = generation_in_pd(pd, store_id).await?;
        let is_behind_pd = reported > self.state.lock().contents.own;

        // The only store of a cluster has no other replica to contradict, or to heal from. But a PD
        // that was recovered without its data knows no other store yet.
        if self.is_old_copy(store_id) || (is_behind_pd && has_other_stores(pd, store_id).await?) {
            raftstore::old_copy::distrust_peers_below(engine, pd.alloc_id(1).await?)?;
            tracing::warn!(
                store_id,
                "data directory is an old copy; its replicas neither vote nor serve until PD has replaced them"
            );
        } else if is_behind_pd {
            history::begin_new(pd).await?;
            tracing::warn!(
                store_id,
                "data directory is an old copy; watches from before now get a reset"
            );
        }
        self.record(store_id, reported);

        match self.advance(store_id, pd).await {
            Err(Error::Pd(error)) if error.is_transient() => return Err(error.into()),
            // A store with a full disk must still start.
            Err(error) => tracing::warn!(%error, "failed to advance the generation"),
            Ok(()) => {}
        }
        Ok(())
    }

    /// Advances the generation periodically. It blocks on disk IO and never completes.
    pub async fn keep_advancing(
        self: Arc<Self>,
        store_id: u64,
        pd: RpcClient,
        location: PdLocation,
        timer: Timer,
    ) {
        let mut is_alone = location == PdLocation::Embedded;
        loop {
            timer.sleep(ADVANCE_INTERVAL).await;

            is_alone = is_alone && !has_other_stores(&pd, store_id).await.unwrap_or(false);
            if !is_alone && let Err(error) = self.advance(store_id, &pd).await {
                // The disk watch reports a full disk, and the heartbeats an unreachable PD.
                tracing::debug!(%error, "failed to advance the generation");
            }
        }
    }

    async fn advance(&self, store_id: u64, pd: &RpcClient) -> Result<()> {
        let generation = self.update_file(|contents| {
            let reported = contents.reported.get(&store_id).copied().unwrap_or(0);
            contents.own = contents.own.max(reported).saturating_add(1);
        })?;

        let value = generation.to_string().into_bytes();
        Ok(pd
            .set_global_config(&name_in_pd(store_id), Some(value))
            .await?)
    }

    /// Writes what the other PD members have reported since the last write, if anything.
    pub fn save_reports(&self) {
        if let Err(error) = self.update_file(|_| {}) {
            // The disk watch reports a full disk.
            tracing::debug!(%error, "failed to save the generations of other stores");
        }
    }

    /// Syncs the changed contents, and returns the generation of the directory.
    fn update_file(&self, change: impl FnOnce(&mut Contents)) -> Result<u64> {
        let mut saved = self.saved.lock();
        let mut contents = self.state.lock().contents.clone();
        change(&mut contents);

        if contents != *saved {
            let text = serde_json::json!(contents).to_string();
            replace_file(&self.dir, FILE_NAME, &text).map_err(|error| Error::Unusable {
                path: self.dir.clone(),
                reason: format!("cannot write {FILE_NAME}: {error}"),
            })?;
            self.state.lock().contents.own = contents.own;
            *saved = contents;
        }
        Ok(saved.own)
    }
}

fn name_in_pd(store_id: u64) -> String {
    format!("{STORE_GENERATION_PREFIX}{store_id}")
}

/// Returns the last generation that the store has reported to PD, or 0.
async fn generation_in_pd(pd: &RpcClient, store_id: u64) -> Result<u64> {
    let value = match pd.global_config(&name_in_pd(store_id)).await {
        Err(pd_client::Error::Unimplemented { .. }) => None,
        value => value?,
    };
    let generation = value.and_then(|bytes| String::from_utf8(bytes).ok()?.parse().ok());
    Ok(generation.unwrap_or(0))
}

async fn has_other_stores(pd: &RpcClient, store_id: u64) -> Result<bool> {
    let stores = pd.get_all_stores(true).await?;
    Ok(stores.iter().any(|store| store.get_id() != store_id))
}
