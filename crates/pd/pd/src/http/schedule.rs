//! Routes that pause checkers, which importers do.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Body, Http, HttpError, HttpResult, Json, http_error};

fn no_checker(name: &str) -> HttpError {
    http_error(
        StatusCode::INTERNAL_SERVER_ERROR,
        format!("checker {name} not found"),
    )
}

pub(super) async fn checker(
    State(http): State<Http>,
    Path(name): Path<String>,
) -> HttpResult<Json<Value>> {
    let shared = http.shared();
    let pauses = shared.scheduler.pauses();
    let paused = pauses.is_paused(&name, shared.runtime.clock.now());
    let paused = paused.ok_or_else(|| no_checker(&name))?;
    Ok(Json(json!({ "paused": paused })))
}

#[derive(Deserialize)]
pub(super) struct Pause {
    /// Seconds; 0 resumes.
    delay: u32,
}

pub(super) async fn pause_checker(
    State(http): State<Http>,
    Path(name): Path<String>,
    Body(pause): Body<Pause>,
) -> HttpResult<Json<&'static str>> {
    let shared = http.shared();
    let until = shared.runtime.clock.now() + Duration::from_secs(pause.delay.into());
    if !shared.scheduler.pauses().pause(&name, until) {
        return Err(no_checker(&name));
    }
    Ok(Json("Pause or resume the checker successfully."))
}

pub(super) fn no_scheduler() -> HttpError {
    http_error(StatusCode::NOT_FOUND, "scheduler not found")
}
