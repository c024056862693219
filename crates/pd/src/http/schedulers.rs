//! Routes that list, add, pause and remove schedulers, and the label properties. All of that is one
//! document in the etcd store, except the leader evictions (`evictions`).
//!
//! Every scheduler other than the three balancers only decides which stores may have leaders, and
//! `placement` evicts the leaders from the others.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::{Path, Query, State};
use pd_core::change::Change;
use pd_core::state::PdState;
use pd_core::stores::find_store;
use pd_etcd::EtcdState;
use placement::{ClusterView, Reason, StoreState};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::schedule::no_scheduler;
use super::store_settings::Ttl;
use super::{Body, Http, HttpResult, Json, bad_request, documents, evictions, format, number};
use crate::Error;
use crate::health::SLOW_SCORE;

const BALANCERS: [(&str, &[Reason]); 3] = [
    (
        "balance-hot-region-scheduler",
        &[Reason::HotLeader, Reason::HotPeer],
    ),
    ("balance-leader-scheduler", &[Reason::BalanceLeader]),
    ("balance-region-scheduler", &[Reason::BalanceRegion]),
];
const GRANT_LEADER: &str = "grant-leader-scheduler";
const EVICT_SLOW_STORE: &str = "evict-slow-store-scheduler";
const REJECT_LEADER: &str = "reject-leader";
pub(super) const APPLIED: &str = "The scheduler has been applied to the store.";

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Schedulers {
    /// The balancers that were removed.
    removed: BTreeSet<String>,
    /// The start and the end of each pause, in seconds since the Unix epoch.
    paused: BTreeMap<String, (u64, u64)>,
    /// The stores that are to have all leaders.
    granted: BTreeSet<u64>,
    evicts_slow_store: bool,
    /// The labels, as key and value, of the stores that are to have no leaders.
    reject_leader: BTreeSet<(String, String)>,
}

fn key(cluster_id: u64) -> Vec<u8> {
    format!("/pd/{cluster_id}/schedulers").into_bytes()
}

impl Schedulers {
    fn stored(etcd: &EtcdState, cluster_id: u64) -> Schedulers {
        documents::read(etcd, &key(cluster_id)).unwrap_or_default()
    }

    /// Returns the schedulers that exist, paused or not.
    fn names(&self, has_evictions: bool) -> Vec<&'static str> {
        let balancers = BALANCERS.map(|(name, _)| (name, !self.removed.contains(name)));
        let others = [
            (evictions::NAME, has_evictions),
            (EVICT_SLOW_STORE, self.evicts_slow_store),
            (GRANT_LEADER, !self.granted.is_empty()),
        ];
        let all = balancers.into_iter().chain(others);
        all.filter(|(_, exists)| *exists)
            .map(|(name, _)| name)
            .collect()
    }

    fn pause_of(&self, name: &str, unix_seconds: u64) -> Option<(u64, u64)> {
        self.paused
            .get(name)
            .copied()
            .filter(|(_, until)| *until > unix_seconds)
    }
}

/// Applies the schedulers and the label properties to a view.
pub(crate) fn apply(view: &mut ClusterView, state: &PdState, cluster_id: u64, unix_seconds: u64) {
    let all = Schedulers::stored(state.etcd(), cluster_id);
    let runs = |name| !all.removed.contains(name) && all.pause_of(name, unix_seconds).is_none();
    let off = BALANCERS.into_iter().filter(|(name, _)| !runs(name));
    view.settings
        .off
        .extend(off.flat_map(|(_, reasons)| reasons));
    if runs(evictions::NAME) {
        evictions::mark(
            view.stores.values_mut(),
            state.etcd(),
            cluster_id,
            unix_seconds,
        );
    }
    let slow = state
        .stores()
        .iter()
        .filter(|it| it.stats.get_slow_score() >= SLOW_SCORE);
    let slow: Vec<u64> = slow.map(|it| it.store.get_id()).collect();
    // Without a usable granted store, a grant would leave no store to transfer leaders to.
    let mut granted = all.granted.iter().filter_map(|id| view.stores.get(id));
    let is_granting = runs(GRANT_LEADER)
        && granted.any(|it| it.state == StoreState::Up && it.is_connected() && it.may_lead);
    for store in view.stores.values_mut() {
        // If several stores are slow, the load is the cause, and an eviction would add to it.
        let is_slow = all.evicts_slow_store && runs(EVICT_SLOW_STORE) && slow == [store.id];
        let is_passed_over = is_granting && !all.granted.contains(&store.id);
        let mut labels = all.reject_leader.iter();
        let is_rejected = labels.any(|(key, value)| store.labels.get(key) == Some(value));
        store.may_lead &= !is_slow && !is_passed_over && !is_rejected;
    }
}

async fn read(http: &Http) -> HttpResult<Schedulers> {
    let cluster_id = http.shared().cluster_id;
    let look = |state: &PdState| Ok(Schedulers::stored(state.etcd(), cluster_id));
    Ok(http.shared().cluster.read_durable(look).await?)
}

async fn change(
    http: &Http,
    edit: impl FnOnce(&PdState, &mut Schedulers) -> crate::Result<()> + Send + 'static,
) -> HttpResult<()> {
    let cluster_id = http.shared().cluster_id;
    let plan = move |state: &PdState| {
        state.check_bootstrapped()?;
        let mut all = Schedulers::stored(state.etcd(), cluster_id);
        edit(state, &mut all)?;
        let (changes, _) = state
            .etcd()
            .plan_put(&documents::put(key(cluster_id), &json!(all)))?;
        Ok((changes.into_iter().map(Change::Etcd).collect(), ()))
    };
    Ok(http.shared().cluster.mutate(plan).await?)
}

fn not_found() -> Error {
    Error::EntryNotFound("scheduler not found".to_owned())
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Filter {
    status: String,
    timestamp: String,
}

pub(super) async fn list(
    State(http): State<Http>,
    Query(filter): Query<Filter>,
) -> HttpResult<Json<Value>> {
    let (all, now) = (read(&http).await?, evictions::unix_seconds(&http));
    let names = all.names(evictions::has_any(&http).await?).into_iter();
    let paused = |name| {
        let (from, until) = all.pause_of(name, now)?;
        let [from, until] = [from, until].map(|it| format::time(it.cast_signed()));
        Some(match filter.timestamp.as_str() {
            "" => json!(name),
            _ => json!({ "name": name, "paused_at": from, "resume_at": until }),
        })
    };
    Ok(Json(match filter.status.as_str() {
        "" => names.collect(),
        "paused" => names.filter_map(paused).collect(),
        "disabled" => json!(all.removed),
        other => return Err(bad_request(format!("unknown status {other:?}"))),
    }))
}

pub(super) async fn add(
    State(http): State<Http>,
    Query(ttl): Query<Ttl>,
    Body(body): Body<Map<String, Value>>,
) -> HttpResult<Json<String>> {
    let name = body.get("name").and_then(Value::as_str);
    let name = name
        .ok_or_else(|| bad_request("missing scheduler name"))?
        .to_owned();
    match name.as_str() {
        evictions::NAME => evictions::begin(&http, &body, &ttl).await?,
        GRANT_LEADER => grant_to(&http, &body).await?,
        "scatter-range" | "scatter-range-scheduler" => {
            return super::region_actions::scatter_range(http, &body).await;
        }
        _ => {
            let name = name.clone();
            change(&http, move |_, all| {
                match name.as_str() {
                    EVICT_SLOW_STORE => all.evicts_slow_store = true,
                    name if BALANCERS.iter().any(|(it, _)| *it == name) => {
                        all.removed.remove(name);
                    }
                    _ => return Err(not_found()),
                }
                Ok(())
            })
            .await?;
        }
    }
    added(&http, &name, "The scheduler is created.").await
}

/// Returns `text`, with a warning if the scheduler is paused.
pub(super) async fn added(http: &Http, name: &str, text: &str) -> HttpResult<Json<String>> {
    let now = evictions::unix_seconds(http);
    Ok(Json(match read(http).await?.pause_of(name, now) {
        Some(_) => format!("{text} It has no effect until {name} is resumed."),
        None => text.to_owned(),
    }))
}

async fn remove_all(http: &Http) -> HttpResult<()> {
    if evictions::has_any(http).await? {
        evictions::remove(http, evictions::NAME).await?;
    }
    change(http, |_, all| {
        *all = Schedulers {
            removed: BALANCERS.map(|(name, _)| name.to_owned()).into(),
            reject_leader: std::mem::take(&mut all.reject_leader),
            ..Schedulers::default()
        };
        Ok(())
    })
    .await
}

pub(super) async fn remove(
    State(http): State<Http>,
    Path(name): Path<String>,
) -> HttpResult<Json<&'static str>> {
    if name == "all" {
        remove_all(&http).await?;
        return Ok(Json("The schedulers are removed."));
    }
    if name.starts_with(evictions::NAME) {
        evictions::remove(&http, &name).await?;
        return Ok(Json("The scheduler is removed."));
    }
    let granted = name
        .strip_prefix(GRANT_LEADER)
        .and_then(|it| it.strip_prefix('-')?.parse().ok());
    change(&http, move |_, all| {
        if let Some(store_id) = granted {
            return all
                .granted
                .remove(&store_id)
                .then_some(())
                .ok_or_else(not_found);
        }
        match name.as_str() {
            name if !all.names(false).contains(&name) => return Err(not_found()),
            GRANT_LEADER => all.granted.clear(),
            EVICT_SLOW_STORE => all.evicts_slow_store = false,
            _ => drop(all.removed.insert(name.clone())),
        }
        all.paused.remove(&name);
        Ok(())
    })
    .await?;
    Ok(Json("The scheduler is removed."))
}

#[derive(Deserialize)]
pub(super) struct Pause {
    /// Seconds; 0 resumes.
    delay: u32,
}

pub(super) async fn pause(
    State(http): State<Http>,
    Path(name): Path<String>,
    Body(pause): Body<Pause>,
) -> HttpResult<Json<&'static str>> {
    let (has_evictions, now) = (
        evictions::has_any(&http).await?,
        evictions::unix_seconds(&http),
    );
    change(&http, move |_, all| {
        let mut names = all.names(has_evictions);
        names.retain(|it| name == "all" || *it == name);
        if names.is_empty() {
            return Err(not_found());
        }
        let pause = (now, now + u64::from(pause.delay));
        all.paused
            .extend(names.into_iter().map(|it| (it.to_owned(), pause)));
        Ok(())
    })
    .await?;
    Ok(Json("Pause or resume the scheduler successfully."))
}

async fn grant_to(http: &Http, body: &Map<String, Value>) -> HttpResult<()> {
    let store_id = body.get("store_id").and_then(Value::as_u64);
    let store_id = store_id.ok_or_else(|| bad_request("missing store id"))?;
    change(http, move |state, all| {
        find_store(state.stores(), store_id)?;
        state.stores().check_alive(store_id)?;
        all.granted.insert(store_id);
        Ok(())
    })
    .await
}

pub(super) async fn grant(
    State(http): State<Http>,
    Body(body): Body<Map<String, Value>>,
) -> HttpResult<Json<String>> {
    grant_to(&http, &body).await?;
    added(&http, GRANT_LEADER, APPLIED).await
}

pub(super) async fn revoke(
    http: State<Http>,
    Path(store_id): Path<String>,
) -> HttpResult<Json<&'static str>> {
    let store_id: u64 = number("store", &store_id)?;
    remove(http, Path(format!("{GRANT_LEADER}-{store_id}"))).await
}

pub(super) async fn granted(State(http): State<Http>) -> HttpResult<Json<Value>> {
    let granted = read(&http).await?.granted;
    if granted.is_empty() {
        return Err(no_scheduler().await);
    }
    let everything = json!([{ "start-key": "", "end-key": "" }]);
    let ranges: BTreeMap<_, _> = granted.iter().map(|id| (id, &everything)).collect();
    Ok(Json(json!({ "store-id-ranges": ranges })))
}

/// Rejects a request for settings that a scheduler does not have.
pub(super) async fn no_settings(
    State(http): State<Http>,
    Path(path): Path<String>,
) -> HttpResult<()> {
    let name = path.split('/').next().unwrap_or_default();
    let names = read(&http).await?.names(evictions::has_any(&http).await?);
    Err(match names.contains(&name) {
        true => bad_request(format!("{name} has no such settings")),
        false => no_scheduler().await,
    })
}

pub(super) async fn label_properties(State(http): State<Http>) -> HttpResult<Json<Value>> {
    let labels = read(&http).await?.reject_leader.into_iter();
    let labels: Vec<_> = labels
        .map(|(key, value)| json!({ "key": key, "value": value }))
        .collect();
    Ok(Json(match labels.is_empty() {
        true => json!({}),
        false => json!({ REJECT_LEADER: labels }),
    }))
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct LabelProperty {
    r#type: String,
    action: String,
    label_key: String,
    label_value: String,
}

pub(super) async fn set_label_property(
    State(http): State<Http>,
    Body(wanted): Body<LabelProperty>,
) -> HttpResult<Json<&'static str>> {
    if wanted.r#type != REJECT_LEADER {
        return Err(bad_request(format!(
            "the only label property is {REJECT_LEADER}"
        )));
    }
    change(&http, move |_, all| {
        let label = (wanted.label_key, wanted.label_value);
        match wanted.action.as_str() {
            "set" => drop(all.reject_leader.insert(label)),
            "delete" if all.reject_leader.remove(&label) => {}
            "delete" => return Err(Error::EntryNotFound("label property not found".to_owned())),
            other => return Err(Error::InvalidArgument(format!("unknown action {other:?}"))),
        }
        Ok(())
    })
    .await?;
    Ok(Json("The config is updated."))
}
