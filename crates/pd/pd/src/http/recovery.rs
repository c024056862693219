//! Routes of the unsafe recovery, with the paths and bodies that `pd-ctl unsafe` uses.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::extract::State;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Body, Http, HttpResult, Json, bad_request};
use crate::recovery::{self, AcceptedLosses};

const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Wanted {
    stores: Option<BTreeSet<u64>>,
    /// Every store that does not respond counts as failed.
    auto_detect: bool,
    /// Seconds.
    timeout: Option<f64>,
    /// Only assesses what the recovery would do. Upstream PD lacks this field and the next two.
    dry_run: bool,
    allow_empty_ranges: bool,
    discard_lost_writes: bool,
}

pub(super) async fn remove_failed_stores(
    State(http): State<Http>,
    Body(wanted): Body<Wanted>,
) -> HttpResult<Json<Value>> {
    if wanted.stores.is_some() == wanted.auto_detect {
        return Err(bad_request(
            "give either \"stores\", the ids of the failed stores, or \"auto-detect\"",
        ));
    }
    let timeout = wanted
        .timeout
        .map_or(Ok(TIMEOUT), Duration::try_from_secs_f64)
        .ok();
    let timeout = timeout.filter(|it| (1..=86_400).contains(&it.as_secs()));
    let timeout = timeout.ok_or_else(|| bad_request("timeout must be from 1 to 86400 seconds"))?;
    if wanted.dry_run {
        return Ok(Json(json!(
            recovery::assess(http.shared(), wanted.stores).await?
        )));
    }

    let accepted = AcceptedLosses {
        empty_ranges: wanted.allow_empty_ranges,
        lost_writes: wanted.discard_lost_writes,
    };
    recovery::start(&http.service.shared, wanted.stores, accepted, timeout).await?;
    Ok(Json(json!("Request has been accepted.")))
}

pub(super) async fn show(State(http): State<Http>) -> Json<Value> {
    let stages = http.shared().recovery.stages();
    Json(match stages.is_empty() {
        true => json!([{ "info": "No on-going recovery." }]),
        false => json!(stages),
    })
}

pub(super) async fn abort(State(http): State<Http>) -> HttpResult<Json<&'static str>> {
    match http.shared().recovery.abort() {
        true => Ok(Json("The unsafe recovery is aborted.")),
        false => Err(bad_request("no unsafe recovery is running")),
    }
}
