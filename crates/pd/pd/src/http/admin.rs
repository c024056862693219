//! Admin routes for restoring a cluster: raising timestamps and ids above those in its data, and
//! the markers of a running restore.

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{MethodRouter, get};
use pd_core::Reset;
use pd_core::state::PdState;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Body, Http, HttpResult, Json, bad_request, http_error};
use crate::markers::Marker;
use crate::{Error, health};

#[derive(Deserialize)]
pub(super) struct ResetTs {
    #[serde(default)]
    tso: Value,
    #[serde(default, rename = "force-use-larger")]
    force_use_larger: Value,
}

pub(super) async fn reset_ts(
    State(http): State<Http>,
    Body(body): Body<ResetTs>,
) -> HttpResult<Json<&'static str>> {
    let target = body.tso.as_str().and_then(|text| text.parse::<u64>().ok());
    let target = target.ok_or_else(|| bad_request("invalid tso value"))?;
    let reset = match body.force_use_larger {
        Value::Null | Value::Bool(false) => Reset::Near,
        Value::Bool(true) => Reset::Larger,
        _ => return Err(bad_request("invalid force-use-larger value")),
    };
    match http.shared().oracle.reset(target, reset).await {
        Ok(()) => {
            health::spread_floors(http.shared()).await;
            Ok(Json("Reset ts successfully."))
        }
        Err(Error::Refused(reason)) => Err(http_error(StatusCode::FORBIDDEN, reason)),
        Err(error) => Err(error.into()),
    }
}

#[derive(Deserialize)]
pub(super) struct BaseId {
    #[serde(default)]
    id: Value,
}

pub(super) async fn raise_ids(
    State(http): State<Http>,
    Body(body): Body<BaseId>,
) -> HttpResult<Json<&'static str>> {
    let base = body.id.as_str().and_then(|text| text.parse::<u64>().ok());
    let base = base.ok_or_else(|| bad_request("invalid id value"))?;
    let plan = move |state: &PdState| Ok((state.plan_raise_ids(base)?, ()));
    http.shared().cluster.mutate(plan).await?;
    health::spread_floors(http.shared()).await;
    Ok(Json(""))
}

async fn marked(http: &Http, marker: Marker) -> HttpResult<Json<Value>> {
    let cluster_id = http.shared().cluster_id;
    let look = |state: &PdState| Ok(marker.is_set(state.etcd(), cluster_id));
    let marked = http.shared().cluster.read_durable(look).await?;
    Ok(Json(json!({ "marked": marked })))
}

async fn mark(http: &Http, marker: Marker) -> HttpResult<()> {
    let plan = move |state: &PdState, cluster_id| Ok(marker.plan_set(state.etcd(), cluster_id)?);
    Ok(http.write(plan).await?)
}

async fn unmark(http: &Http, marker: Marker) -> HttpResult<()> {
    let plan = move |state: &PdState, cluster_id| Ok(marker.plan_clear(state.etcd(), cluster_id)?);
    Ok(http.write(plan).await?)
}

/// Reads, sets and removes a mark.
pub(super) fn marker(marker: Marker) -> MethodRouter<Http> {
    get(move |State(http): State<Http>| async move { marked(&http, marker).await })
        .post(move |State(http): State<Http>| async move { mark(&http, marker).await })
        .delete(move |State(http): State<Http>| async move { unmark(&http, marker).await })
}
