//! Routes of the `evict-leader-scheduler`.
//!
//! `ttlSecond` in the query limits the duration of an eviction, as it does for settings. Upstream
//! PD has no such limit and ignores the parameter.

use axum::extract::{Path, Query, State};
use pd_core::state::PdState;
use pd_scheduler::evictions::{Evictions, NAME};
use serde_json::{Map, Value, json};

use super::schedule::no_scheduler;
use super::store_settings::Ttl;
use super::{Body, Http, HttpResult, Json, bad_request, number, schedulers};

pub(super) async fn read(http: &Http) -> HttpResult<Evictions> {
    let now = http.unix_seconds();
    http.read_documents(|etcd, cluster_id| Evictions::in_force(etcd, cluster_id, now))
        .await
}

async fn change(
    http: &Http,
    edit: impl FnOnce(&PdState, &mut Evictions) -> pd_scheduler::Result<()> + Send + 'static,
) -> HttpResult<()> {
    let now = http.unix_seconds();
    let plan = move |state: &PdState, cluster_id| {
        Evictions::plan_edit(state, cluster_id, now, |evictions| edit(state, evictions))
    };
    Ok(http.write(plan).await?)
}

/// Returns the evicted stores, and until when they are evicted.
pub(super) async fn list(State(http): State<Http>) -> HttpResult<Json<Value>> {
    let evictions = read(&http).await?;
    if evictions.is_empty() {
        return Err(no_scheduler());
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
    let until = (seconds > 0).then(|| http.unix_seconds().saturating_add(seconds));

    change(http, move |state, evictions| {
        state.stores().find(store_id)?;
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

/// Ends the eviction of one store.
pub(super) async fn release(
    State(http): State<Http>,
    Path(store_id): Path<String>,
) -> HttpResult<Json<&'static str>> {
    let store_id = number("store", &store_id)?;
    change(&http, move |_, evictions| evictions.end(store_id)).await?;
    Ok(Json("The store may lead again."))
}

/// Ends the eviction of the store whose id ends `name`, or all evictions.
pub(super) async fn remove(http: &Http, name: &str) -> HttpResult<()> {
    if name == NAME {
        return change(http, |_, evictions| evictions.end_all()).await;
    }

    let store_id = schedulers::store_id_in(name, NAME).ok_or_else(no_scheduler)?;
    change(http, move |_, evictions| evictions.end(store_id)).await
}
