//! The `evict-leader-scheduler`: stores that must hold no leaders. The list is one document in the
//! etcd store, so that the next PD leader continues with it. `placement` transfers the leaders.
//!
//! `ttlSecond` in the query limits the duration, as it does for settings. Upstream PD has no such
//! limit and ignores the parameter.

use std::collections::BTreeMap;

use axum::extract::{Path, Query, State};
use pd_core::change::Change;
use pd_core::state::PdState;
use pd_core::stores::find_store;
use pd_etcd::EtcdState;
use placement::Store;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::schedule::no_scheduler;
use super::store_settings::Ttl;
use super::{Body, Http, HttpResult, Json, bad_request, documents, number, schedulers};

/// The scheduler's name. With a dash and a store id appended, it names the eviction of that store.
pub(super) const NAME: &str = "evict-leader-scheduler";

/// The evictions by store. Upstream PD stores the same document, without `until`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Evictions {
    /// Which regions. It is always all of them, whatever stands here.
    store_id_ranges: BTreeMap<u64, Value>,
    /// The end time, in seconds since the Unix epoch. A store without one is evicted until the
    /// eviction is removed.
    until: BTreeMap<u64, u64>,
}

fn key(cluster_id: u64) -> Vec<u8> {
    format!("/pd/{cluster_id}/scheduler_config/{NAME}").into_bytes()
}

impl Evictions {
    /// Those that are not over.
    fn lasting(etcd: &EtcdState, cluster_id: u64, unix_seconds: u64) -> Evictions {
        let mut known: Evictions = documents::read(etcd, &key(cluster_id)).unwrap_or_default();
        let until = &mut known.until;
        known.store_id_ranges.retain(|store_id, _| {
            until
                .get(store_id)
                .is_none_or(|until| *until > unix_seconds)
        });
        until.retain(|store_id, _| known.store_id_ranges.contains_key(store_id));
        known
    }

    fn begin(&mut self, store_id: u64, until: Option<u64>) {
        let everything = json!([{ "start-key": "", "end-key": "" }]);
        self.store_id_ranges.insert(store_id, everything);
        match until {
            Some(until) => self.until.insert(store_id, until),
            None => self.until.remove(&store_id),
        };
    }

    fn end(&mut self, store_id: u64) -> bool {
        self.until.remove(&store_id);
        self.store_id_ranges.remove(&store_id).is_some()
    }
}

/// Marks the stores whose leaders are evicted.
pub(crate) fn mark<'a>(
    stores: impl Iterator<Item = &'a mut Store>,
    etcd: &EtcdState,
    cluster_id: u64,
    unix_seconds: u64,
) {
    let evictions = Evictions::lasting(etcd, cluster_id, unix_seconds);
    for store in stores {
        store.may_lead &= !evictions.store_id_ranges.contains_key(&store.id);
    }
}

/// Returns the stores whose leaders are evicted until an operator ends that.
pub(crate) fn without_end(etcd: &EtcdState, cluster_id: u64) -> Vec<u64> {
    let evictions = Evictions::lasting(etcd, cluster_id, u64::MAX);
    evictions.store_id_ranges.into_keys().collect()
}

pub(super) fn unix_seconds(http: &Http) -> u64 {
    http.shared().runtime.clock.unix_millis() / 1000
}

async fn look(http: &Http) -> HttpResult<Evictions> {
    let (cluster_id, now) = (http.shared().cluster_id, unix_seconds(http));
    let look = |state: &PdState| Ok(Evictions::lasting(state.etcd(), cluster_id, now));
    Ok(http.shared().cluster.read_durable(look).await?)
}

/// Edits the document and returns the result of `edit`.
async fn change<R: Send + 'static>(
    http: &Http,
    edit: impl FnOnce(&PdState, &mut Evictions) -> crate::Result<R> + Send + 'static,
) -> HttpResult<R> {
    let (cluster_id, now) = (http.shared().cluster_id, unix_seconds(http));
    let plan = move |state: &PdState| {
        state.check_bootstrapped()?;
        let mut evictions = Evictions::lasting(state.etcd(), cluster_id, now);
        let result = edit(state, &mut evictions)?;
        let put = documents::put(key(cluster_id), &json!(evictions));
        let (changes, _) = state.etcd().plan_put(&put)?;
        Ok((changes.into_iter().map(Change::Etcd).collect(), result))
    };
    Ok(http.shared().cluster.mutate(plan).await?)
}

pub(super) async fn has_any(http: &Http) -> HttpResult<bool> {
    Ok(!look(http).await?.store_id_ranges.is_empty())
}

/// Which stores, and until when.
pub(super) async fn list(State(http): State<Http>) -> HttpResult<Json<Value>> {
    let evictions = look(&http).await?;
    if evictions.store_id_ranges.is_empty() {
        return Err(no_scheduler().await);
    }
    Ok(Json(json!(evictions)))
}

pub(super) async fn begin(http: &Http, body: &Map<String, Value>, ttl: &Ttl) -> HttpResult<()> {
    let store_id = body.get("store_id").and_then(Value::as_u64);
    let store_id = store_id.ok_or_else(|| bad_request("missing store id"))?;
    let seconds = match ttl.seconds.as_str() {
        "" => 0,
        seconds => number("ttlSecond", seconds)?,
    };
    let until = (seconds > 0).then(|| unix_seconds(http).saturating_add(seconds));
    change(http, move |state, evictions| {
        find_store(state.stores(), store_id)?;
        state.stores().check_alive(store_id)?;
        evictions.begin(store_id, until);
        Ok(())
    })
    .await
}

/// Begins the eviction of one more store.
pub(super) async fn configure(
    State(http): State<Http>,
    Query(ttl): Query<Ttl>,
    Body(body): Body<Map<String, Value>>,
) -> HttpResult<Json<String>> {
    begin(&http, &body, &ttl).await?;
    schedulers::added(&http, NAME, schedulers::APPLIED).await
}

async fn end(http: &Http, store_id: u64) -> HttpResult<()> {
    let ended = change(http, move |_, evictions| Ok(evictions.end(store_id))).await?;
    if ended {
        Ok(())
    } else {
        Err(no_scheduler().await)
    }
}

/// Ends it for one store.
pub(super) async fn release(
    State(http): State<Http>,
    Path(store_id): Path<String>,
) -> HttpResult<Json<&'static str>> {
    end(&http, number("store", &store_id)?).await?;
    Ok(Json("The store may lead again."))
}

/// Ends it for the store that the name ends with, or for all.
pub(super) async fn remove(http: &Http, name: &str) -> HttpResult<()> {
    let store_id = name
        .strip_prefix(NAME)
        .and_then(|rest| rest.strip_prefix('-'));
    match store_id.map(str::parse) {
        Some(Ok(store_id)) => end(http, store_id).await?,
        None if name == NAME => {
            let ended = change(http, |_, evictions| {
                let known = std::mem::take(evictions);
                Ok(!known.store_id_ranges.is_empty())
            });
            if !ended.await? {
                return Err(no_scheduler().await);
            }
        }
        _ => return Err(no_scheduler().await),
    }
    Ok(())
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
        let lasting = |now| {
            let lasting = Evictions::lasting(&etcd, 7, now);
            let stores: Vec<u64> = lasting.store_id_ranges.into_keys().collect();
            (stores, lasting.until.len())
        };
        assert_eq!(lasting(99), (vec![1, 2], 1));
        assert_eq!(lasting(100), (vec![2], 0));
        assert!(evictions.end(2) && !evictions.end(2));
    }
}
