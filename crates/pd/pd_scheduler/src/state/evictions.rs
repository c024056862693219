//! The state of the `evict-leader-scheduler`: the stores that must hold no leaders.
//!
//! The list is one document, so that the next PD leader continues with it. `placement` transfers
//! the leaders.

use std::collections::BTreeMap;

use pd_core::change::Change;
use pd_core::state::PdState;
use pd_etcd::EtcdState;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::documents;
use super::schedulers::not_found;
use crate::error::Result;

/// The scheduler's name. With a dash and a store id appended, it names the eviction of that store.
pub const NAME: &str = "evict-leader-scheduler";

/// The evictions by store. Upstream PD stores the same document, without `until`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Evictions {
    /// The key ranges are ignored: an eviction always covers all regions.
    store_id_ranges: BTreeMap<u64, Value>,
    /// The end time, in seconds since the Unix epoch. A store without one is evicted until the
    /// eviction is removed.
    until: BTreeMap<u64, u64>,
}

fn key(cluster_id: u64) -> Vec<u8> {
    format!("/pd/{cluster_id}/scheduler_config/{NAME}").into_bytes()
}

impl Evictions {
    /// Returns the evictions that have not expired at `unix_seconds`.
    pub fn in_force(etcd: &EtcdState, cluster_id: u64, unix_seconds: u64) -> Result<Evictions> {
        let Evictions {
            mut store_id_ranges,
            mut until,
        } = documents::read(etcd, &key(cluster_id))?.unwrap_or_default();

        store_id_ranges
            .retain(|store_id, _| until.get(store_id).is_none_or(|end| *end > unix_seconds));
        until.retain(|store_id, _| store_id_ranges.contains_key(store_id));

        Ok(Evictions {
            store_id_ranges,
            until,
        })
    }

    /// Plans storing the result of `edit`, without the expired evictions.
    pub fn plan_edit(
        state: &PdState,
        cluster_id: u64,
        unix_seconds: u64,
        edit: impl FnOnce(&mut Evictions) -> Result<()>,
    ) -> Result<Vec<Change>> {
        state.check_bootstrapped()?;

        let mut evictions = Evictions::in_force(state.etcd(), cluster_id, unix_seconds)?;
        edit(&mut evictions)?;
        documents::plan_put(state.etcd(), key(cluster_id), &json!(evictions))
    }

    /// Returns whether no store is evicted.
    pub fn is_empty(&self) -> bool {
        self.store_id_ranges.is_empty()
    }

    /// Returns the evicted stores.
    pub fn store_ids(&self) -> impl Iterator<Item = u64> {
        self.store_id_ranges.keys().copied()
    }

    pub(super) fn contains(&self, store_id: u64) -> bool {
        self.store_id_ranges.contains_key(&store_id)
    }

    /// Evicts a store until a Unix time in seconds, or until the eviction is ended.
    pub fn begin(&mut self, store_id: u64, until: Option<u64>) {
        let all_keys = json!([{ "start-key": "", "end-key": "" }]);
        self.store_id_ranges.insert(store_id, all_keys);

        match until {
            Some(until) => self.until.insert(store_id, until),
            None => self.until.remove(&store_id),
        };
    }

    /// Ends the eviction of a store. Fails if the store is not evicted.
    pub fn end(&mut self, store_id: u64) -> Result<()> {
        self.store_id_ranges
            .remove(&store_id)
            .ok_or_else(not_found)?;
        self.until.remove(&store_id);
        Ok(())
    }

    /// Ends all evictions. Fails if there is none.
    pub fn end_all(&mut self) -> Result<()> {
        if self.is_empty() {
            return Err(not_found());
        }
        *self = Evictions::default();
        Ok(())
    }
}

/// Returns the stores whose eviction has no time limit.
pub fn without_end(etcd: &EtcdState, cluster_id: u64) -> Result<Vec<u64>> {
    let evictions = Evictions::in_force(etcd, cluster_id, u64::MAX)?;
    Ok(evictions.store_id_ranges.into_keys().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_eviction_ends_by_itself_or_by_hand() {
        let mut evictions = Evictions::default();
        evictions.begin(1, Some(100));
        evictions.begin(2, None);
        let document = json!(evictions);
        let expected = json!({
            "store-id-ranges": {
                "1": [{ "start-key": "", "end-key": "" }],
                "2": [{ "start-key": "", "end-key": "" }],
            },
            "until": { "1": 100 },
        });
        assert_eq!(document, expected);

        let mut etcd = EtcdState::default();
        let put = documents::put(key(7), &document);
        for change in etcd.plan_put(&put).unwrap().0 {
            etcd.apply(change);
        }
        let in_force = |now| {
            let in_force = Evictions::in_force(&etcd, 7, now).unwrap();
            let stores: Vec<u64> = in_force.store_id_ranges.into_keys().collect();
            (stores, in_force.until.len())
        };
        assert_eq!(in_force(99), (vec![1, 2], 1));
        assert_eq!(in_force(100), (vec![2], 0));

        assert_eq!(evictions.end(2), Ok(()));
        assert_eq!(evictions.end(2), Err(not_found()));
    }
}
