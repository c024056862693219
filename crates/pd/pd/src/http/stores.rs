//! Routes for stores and their labels.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::extract::{Path, Query, RawQuery, State};
use axum::http::StatusCode;
use kvproto::metapb::{NodeState, Store, StoreLabel, StoreState};
use pd_core::change::Change;
use pd_core::regions::RegionTree;
use pd_core::state::PdState;
use pd_core::stores::{Condition, StoreInfo, Stores, is_purged, is_removed};
use pd_scheduler::placement_settings;
use pd_scheduler::store_settings::{StoreSettings, Weight};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{Body, Http, HttpResult, Json, bad_request, format, http_error, number};
use crate::Error;

/// Bytes of a label's key, and of its value.
const LABEL_BYTES_MAX: usize = 256;

/// The leaders and peers on a store.
#[derive(Clone, Copy, Default)]
struct Load {
    leaders: u64,
    leader_mib: u64,
    peers: u64,
    peer_mib: u64,
}

fn load_of(regions: &RegionTree, store_id: u64) -> Load {
    let mut load = Load::default();
    for info in regions.scan(b"", b"") {
        let mib = super::regions::size_mib(info);
        if info
            .region
            .get_peers()
            .iter()
            .any(|peer| peer.get_store_id() == store_id)
        {
            load.peers += 1;
            load.peer_mib += mib;
        }
        if info
            .known_leader()
            .is_some_and(|leader| leader.get_store_id() == store_id)
        {
            load.leaders += 1;
            load.leader_mib += mib;
        }
    }
    load
}

fn meta_json(store: &Store, unix_nanos: i64) -> Value {
    let labels = store.get_labels().iter();
    let labels: Vec<Value> = labels
        .map(|label| json!({ "key": label.get_key(), "value": label.get_value() }))
        .collect();
    let mut meta = Map::new();
    meta.insert("id".to_owned(), store.get_id().into());
    let texts = [
        ("address", store.get_address()),
        ("version", store.get_version()),
        ("peer_address", store.get_peer_address()),
        ("status_address", store.get_status_address()),
        ("git_hash", store.get_git_hash()),
        ("deploy_path", store.get_deploy_path()),
    ];
    for (name, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
        meta.insert(name.to_owned(), text.into());
    }
    if !labels.is_empty() {
        meta.insert("labels".to_owned(), labels.into());
    }
    if store.get_physically_destroyed() {
        meta.insert("physically_destroyed".to_owned(), true.into());
    }
    meta.insert("state".to_owned(), (store.get_state() as i32).into());
    meta.insert(
        "start_timestamp".to_owned(),
        store.get_start_timestamp().into(),
    );
    meta.insert(
        "last_heartbeat".to_owned(),
        store.get_last_heartbeat().into(),
    );
    meta.insert(
        "node_state".to_owned(),
        (store.get_node_state() as i32).into(),
    );
    meta.insert(
        "state_name".to_owned(),
        Condition::of(store, unix_nanos).name().into(),
    );
    let node_state_name = match store.get_node_state() {
        NodeState::Preparing => "Preparing",
        NodeState::Serving => "Serving",
        NodeState::Removing => "Removing",
        NodeState::Removed => "Removed",
    };
    meta.insert("node_state_name".to_owned(), node_state_name.into());
    meta.into()
}

fn store_json(info: &StoreInfo, load: Load, weight: &Weight, unix_nanos: i64) -> Value {
    let store = &info.store;
    let stats = &info.stats;
    let heartbeat = store.get_last_heartbeat();
    let mut status = json!({
        "capacity": format::size(stats.get_capacity()),
        "available": format::size(stats.get_available()),
        "used_size": format::size(stats.get_used_size()),
        "leader_count": load.leaders,
        "leader_weight": weight.leader,
        "leader_score": load.leaders,
        "leader_size": load.leader_mib,
        "region_count": load.peers,
        "region_weight": weight.region,
        "region_score": load.peer_mib,
        "region_size": load.peer_mib,
        "slow_score": stats.get_slow_score(),
    });
    let started_at = store.get_start_timestamp();
    if started_at > 0 {
        status["start_ts"] = format::time(started_at).into();
    }
    if heartbeat > 0 {
        status["last_heartbeat_ts"] = format::time(heartbeat / 1_000_000_000).into();
        let up = heartbeat.saturating_sub(started_at.saturating_mul(1_000_000_000));
        if started_at > 0 && up > 0 {
            let up = Duration::from_nanos(up.unsigned_abs());
            status["uptime"] = format::duration(up).into();
        }
    }
    json!({ "store": meta_json(store, unix_nanos), "status": status })
}

/// The values of an argument that may be there several times.
fn values_of(query: &str, name: &str) -> Vec<String> {
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    let values = pairs.filter(|(known, value)| *known == name && !value.is_empty());
    values
        .map(|(_, value)| {
            let bytes = percent_encoding::percent_decode_str(value);
            bytes.decode_utf8_lossy().into_owned()
        })
        .collect()
}

/// `state=0&state=2`; none means those that are not gone.
fn wanted_states(query: &str) -> HttpResult<Vec<i32>> {
    let mut states = Vec::new();
    for value in query
        .split('&')
        .filter_map(|pair| pair.strip_prefix("state="))
    {
        let state: i32 = number("state", value)?;
        if !(0..=2).contains(&state) {
            return Err(bad_request(format!("unknown StoreState: {state}")));
        }
        states.push(state);
    }
    if states.is_empty() {
        states = vec![StoreState::Up as i32, StoreState::Offline as i32];
    }
    Ok(states)
}

pub(super) async fn all(
    State(http): State<Http>,
    RawQuery(query): RawQuery,
) -> HttpResult<Json<Value>> {
    let states = wanted_states(query.as_deref().unwrap_or_default())?;
    let wanted = |info: &StoreInfo| {
        let removed = is_removed(&info.store).then_some(StoreState::Tombstone);
        states.contains(&(removed.unwrap_or(info.store.get_state()) as i32))
    };
    list(&http, wanted).await
}

async fn list(http: &Http, wanted: impl Fn(&StoreInfo) -> bool) -> HttpResult<Json<Value>> {
    let (cluster_id, now) = (http.shared().cluster_id, http.service.unix_nanos());
    let look = |state: &PdState| {
        let settings = StoreSettings::stored(state.etcd(), cluster_id)?;
        let listed = state.stores().iter().filter(|info| !is_purged(&info.store));
        let wanted = listed.filter(|info| wanted(info));
        let stores = wanted.map(|info| {
            let id = info.store.get_id();
            let load = load_of(state.regions(), id);
            store_json(info, load, &settings.weight(id), now)
        });
        Ok(stores.collect::<Vec<_>>())
    };
    let stores = http.read(look).await?;
    Ok(Json(json!({ "count": stores.len(), "stores": stores })))
}

/// Those of these states, by name; none means all.
pub(super) async fn by_state(
    State(http): State<Http>,
    RawQuery(query): RawQuery,
) -> HttpResult<Json<Value>> {
    let mut conditions = Vec::new();
    for requested in values_of(query.as_deref().unwrap_or_default(), "state") {
        let mut known = Condition::ALL.into_iter();
        let known = known.find(|condition| condition.name().eq_ignore_ascii_case(&requested));
        conditions
            .push(known.ok_or_else(|| bad_request(format!("unknown StoreState: {requested}")))?);
    }
    let now = http.service.unix_nanos();
    let wanted = |info: &StoreInfo| {
        conditions.is_empty() || conditions.contains(&Condition::of(&info.store, now))
    };
    list(&http, wanted).await
}

/// Those with this label; a missing name or value fits every one.
pub(super) async fn by_label(
    State(http): State<Http>,
    RawQuery(query): RawQuery,
) -> HttpResult<Json<Value>> {
    let query = query.unwrap_or_default();
    let requested = |name: &str| values_of(&query, name).pop();
    let (name, value) = (requested("name"), requested("value"));
    let fits =
        |requested: &Option<String>, text: &str| requested.as_ref().is_none_or(|it| it == text);
    let wanted = |info: &StoreInfo| {
        let mut labels = info.store.get_labels().iter();
        labels.any(|label| fits(&name, label.get_key()) && fits(&value, label.get_value()))
    };
    list(&http, wanted).await
}

/// Every label that a store has, once.
pub(super) async fn labels(State(http): State<Http>) -> HttpResult<Json<Value>> {
    let look = |state: &PdState| {
        let stores = state.stores().iter();
        let labels = stores.flat_map(|info| info.store.get_labels());
        let labels = labels.map(|label| (label.get_key().to_owned(), label.get_value().to_owned()));
        Ok(labels.collect::<BTreeSet<_>>())
    };
    let labels = http.read(look).await?.into_iter();
    let labels = labels.map(|(key, value)| json!({ "key": key, "value": value }));
    Ok(Json(labels.collect()))
}

pub(super) async fn set_labels(
    State(http): State<Http>,
    Path(id): Path<String>,
    RawQuery(query): RawQuery,
    Body(wanted): Body<BTreeMap<String, String>>,
) -> HttpResult<Json<&'static str>> {
    let id: u64 = number("store", &id)?;
    let mut labels = Vec::new();
    for (key, value) in wanted {
        if key.is_empty() || key.len().max(value.len()) > LABEL_BYTES_MAX {
            let text =
                format!("a label has a key, and at most {LABEL_BYTES_MAX} bytes in each part");
            return Err(bad_request(text));
        }
        let mut label = StoreLabel::default();
        label.set_key(key);
        label.set_value(value);
        labels.push(label);
    }
    let replaces = is_forced(query.as_deref());
    relabel(&http, move |stores| match replaces {
        true => stores.plan_replace_labels(id, labels),
        false => stores.plan_label(id, labels),
    })
    .await
}

/// `force`, `force=true` and the like.
fn is_forced(query: Option<&str>) -> bool {
    let mut arguments = query.unwrap_or_default().split('&');
    arguments.any(|it| matches!(it, "force" | "force=" | "force=true" | "force=1"))
}

pub(super) async fn delete_label(
    State(http): State<Http>,
    Path(id): Path<String>,
    Body(key): Body<String>,
) -> HttpResult<Json<&'static str>> {
    let id: u64 = number("store", &id)?;
    relabel(&http, move |stores| {
        let labels = stores.check_alive(id)?.store.get_labels();
        let kept: Vec<_> = labels
            .iter()
            .filter(|it| it.get_key() != key)
            .cloned()
            .collect();
        if kept.len() == labels.len() {
            return Err(Error::Refused(format!("store {id} has no label {key:?}")));
        }
        stores.plan_replace_labels(id, kept)
    })
    .await
}

async fn relabel(
    http: &Http,
    plan: impl FnOnce(&Stores) -> crate::Result<Vec<Change>> + Send + 'static,
) -> HttpResult<Json<&'static str>> {
    let cluster_id = http.shared().cluster_id;
    let plan = move |state: &PdState| {
        state.check_bootstrapped()?;
        let changes = plan(state.stores())?;
        placement_settings::check_labels(state, cluster_id, &changes)?;
        Ok((changes, ()))
    };
    http.shared().cluster.mutate(plan).await?;
    Ok(Json("The store's label is updated."))
}

pub(super) async fn purge_tombstones(State(http): State<Http>) -> HttpResult<Json<&'static str>> {
    let plan = |state: &PdState| Ok((state.stores().plan_purge_tombstones(), ()));
    http.shared().cluster.mutate(plan).await?;
    Ok(Json("Remove tombstone successfully."))
}

#[derive(Deserialize)]
pub(super) struct Which {
    id: Option<u64>,
    action: Option<String>,
}

/// Estimates how far the decommission of a store is: it started with as many replicas as the
/// fullest store has.
pub(super) async fn progress(
    State(http): State<Http>,
    Query(which): Query<Which>,
) -> HttpResult<Json<Value>> {
    let look = |state: &PdState| {
        let stores = || {
            state
                .stores()
                .iter()
                .map(|it| &it.store)
                .filter(|it| !is_removed(it))
        };
        let peers = |store: &Store| load_of(state.regions(), store.get_id()).peers;
        let most = stores().map(peers).max().unwrap_or(0).max(1);
        let leaving = stores().filter(|it| it.get_state() == StoreState::Offline);
        let requested = leaving.filter(|it| which.id.is_none_or(|id| id == it.get_id()));
        Ok((requested.map(peers).collect::<Vec<_>>(), most))
    };
    let (left, most) = http.read(look).await?;
    if which.id.is_none() && which.action.is_none() {
        return Err(bad_request("need query parameters"));
    }
    if left.is_empty() || which.action.is_some_and(|it| it != "removing") {
        return Err(http_error(
            StatusCode::NOT_FOUND,
            "no progress found: no such store is being removed",
        ));
    }
    let done = 1.0 - left.iter().sum::<u64>() as f64 / (most as f64 * left.len() as f64);
    let mut progress = json!({ "action": "removing", "progress": done });
    if let Some(id) = which.id {
        progress["store_id"] = id.into();
    }
    Ok(Json(progress))
}

pub(super) async fn remove(
    State(http): State<Http>,
    Path(id): Path<String>,
    RawQuery(query): RawQuery,
) -> HttpResult<Json<&'static str>> {
    let id: u64 = number("store", &id)?;
    match is_forced(query.as_deref()) {
        true => http.service.declare_destroyed(id).await?,
        false => http.service.decommission(id).await?,
    }
    let is_gone = |state: &PdState| Ok(is_removed(&state.stores().find(id)?.store));
    Ok(Json(if http.read(is_gone).await? {
        "The store is set as Tombstone."
    } else {
        "The store is set as Offline."
    }))
}

#[derive(Deserialize)]
pub(super) struct Wanted {
    #[serde(default)]
    state: String,
}

/// `Offline` starts removing the store; `Up` cancels that unless it is already a tombstone.
pub(super) async fn set_state(
    State(http): State<Http>,
    Path(id): Path<String>,
    Query(Wanted { state }): Query<Wanted>,
) -> HttpResult<Json<&'static str>> {
    let id: u64 = number("store", &id)?;
    match state.to_ascii_lowercase().as_str() {
        "up" => change(&http, id, |state, id| state.stores().plan_up(id)).await?,
        "offline" => http.service.decommission(id).await?,
        _ => return Err(bad_request(format!("invalid state {state}"))),
    }
    Ok(Json("The store's state is updated."))
}

/// Changes a store that has to be known.
async fn change(
    http: &Http,
    id: u64,
    plan: impl FnOnce(&PdState, u64) -> crate::Result<Vec<Change>> + Send + 'static,
) -> HttpResult<()> {
    let plan = move |state: &PdState| {
        state.check_bootstrapped()?;
        state.stores().find(id)?;
        Ok((plan(state, id)?, ()))
    };
    Ok(http.shared().cluster.mutate(plan).await?)
}

pub(super) async fn one(
    State(http): State<Http>,
    Path(id): Path<String>,
) -> HttpResult<Json<Value>> {
    let id: u64 = number("store", &id)?;
    let (cluster_id, now) = (http.shared().cluster_id, http.service.unix_nanos());
    let look = |state: &PdState| {
        let info = state.stores().find(id)?;
        let weight = StoreSettings::stored(state.etcd(), cluster_id)?.weight(id);
        Ok(store_json(info, load_of(state.regions(), id), &weight, now))
    };
    Ok(Json(http.read(look).await?))
}
