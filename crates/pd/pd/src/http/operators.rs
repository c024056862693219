//! Routes to list, create and cancel operators.

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use pd_scheduler::OperatorRequest;
use placement::{End, Operator, Operators};
use serde::Deserialize;
use serde_json::Value;

use super::{Body, Http, HttpResult, Json, bad_request, format, http_error, number};

/// Formats an operator and its progress.
fn shown(operator: &Operator, done: usize) -> String {
    format!("{operator} ({done} of {} steps done)", operator.steps.len())
}

#[derive(Deserialize)]
pub(super) struct Filter {
    kind: Option<String>,
}

pub(super) async fn all(
    State(http): State<Http>,
    Query(filter): Query<Filter>,
) -> Json<Vec<String>> {
    let is_wanted = |operator: &Operator| {
        let kind = filter.kind.as_deref();
        kind.is_none_or(|kind| kind == operator.reason.kind().name())
    };
    let list = |operators: &Operators| {
        let running = operators.iter().filter(|(operator, _)| is_wanted(operator));
        running
            .map(|(operator, done)| shown(operator, done))
            .collect()
    };
    Json(http.shared().scheduler.with_operators(list))
}

/// Returns the region's running operator, or the outcome of a recent one.
pub(super) async fn one(
    State(http): State<Http>,
    Path(region_id): Path<String>,
) -> HttpResult<Json<String>> {
    let region_id: u64 = number("region", &region_id)?;
    let find = |operators: &Operators| {
        let mut running = operators.iter();
        let found = running.find(|(operator, _)| operator.region_id == region_id);
        if let Some((operator, done)) = found {
            return Some(format!(
                "status: RUNNING, operator: {}",
                shown(operator, done)
            ));
        }
        let ended = operators.ended(region_id)?;
        let status = status_of(ended.end);
        Some(format!("status: {status}, operator: {}", ended.operator))
    };
    let found = http.shared().scheduler.with_operators(find);
    found.map(Json).ok_or_else(not_found)
}

fn status_of(end: End) -> String {
    match end {
        End::Success => "SUCCESS".to_owned(),
        End::Timeout => "TIMEOUT".to_owned(),
        End::Cancelled(why) => format!("CANCEL ({why})"),
    }
}

#[derive(Deserialize)]
pub(super) struct Since {
    /// Seconds since the Unix epoch.
    #[serde(default)]
    from: i64,
}

/// Lists the operators that have ended in the last 10 minutes, the last one of each region.
pub(super) async fn records(
    State(http): State<Http>,
    Query(since): Query<Since>,
) -> Json<Vec<String>> {
    let (scheduler, unix_seconds) = (
        &http.shared().scheduler,
        http.service.unix_nanos() / 1_000_000_000,
    );
    let now = scheduler.now();
    Json(scheduler.with_operators(|operators| {
        let mut ended: Vec<_> = operators.all_ended().collect();
        ended.sort_by_key(|it| it.at);
        let records = ended.into_iter().filter_map(|it| {
            let at = unix_seconds - now.saturating_sub(it.at).as_secs().cast_signed();
            let (time, status) = (format::time(at), status_of(it.end));
            (at >= since.from)
                .then(|| format!("{} (finishAt:{time}, status: {status})", it.operator))
        });
        records.collect()
    }))
}

pub(super) async fn cancel(
    State(http): State<Http>,
    Path(region_id): Path<String>,
) -> HttpResult<Json<&'static str>> {
    let region_id: u64 = number("region", &region_id)?;
    if !http.shared().scheduler.cancel(region_id) {
        return Err(not_found());
    }
    Ok(Json("The pending operator is canceled."))
}

fn not_found() -> super::HttpError {
    http_error(StatusCode::NOT_FOUND, "operator not found")
}

#[derive(Deserialize)]
struct MergeRequest {
    source_region_id: u64,
    target_region_id: u64,
}

pub(super) async fn create(
    State(http): State<Http>,
    Body(body): Body<Value>,
) -> HttpResult<Json<&'static str>> {
    let scheduler = &http.shared().scheduler;
    let cluster = &http.shared().cluster;
    let invalid_json = |error| bad_request(format!("invalid JSON: {error}"));

    if body["name"] == "merge-region" {
        let request = MergeRequest::deserialize(body).map_err(invalid_json)?;
        scheduler
            .request_merge(cluster, request.source_region_id, request.target_region_id)
            .await?;
    } else {
        let request = OperatorRequest::deserialize(body).map_err(invalid_json)?;
        scheduler.request_operator(cluster, &request).await?;
    }
    Ok(Json("The operator is created."))
}
