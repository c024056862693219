//! `/debug/pprof/heap`: heap profiles from the allocator's samples.
//!
//! The allocator belongs to the program, not to a node, so the program passes in a
//! [`HeapProfiler`]. Allocations are sampled only while profiling is active; earlier allocations
//! are not in the profile.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;

use super::{Node, Shared, error_response, parameters};

/// For a longer profile, use the activate and deactivate endpoints.
const SECONDS_MAX: u64 = 300;

/// An allocator that supports heap profiling. Errors are human-readable messages.
pub trait HeapProfiler: Send + Sync {
    /// Returns whether sampling is active.
    fn is_active(&self) -> Result<bool, String>;

    /// Starts or stops sampling.
    fn set_active(&self, active: bool) -> Result<(), String>;

    /// Writes the samples to an existing file.
    fn dump(&self, path: &Path) -> Result<(), String>;
}

/// Returns the profiler, or the error response if there is none.
fn profiler(shared: &Shared) -> Result<&Arc<dyn HeapProfiler>, Response> {
    shared.heap.as_ref().ok_or_else(|| {
        error_response(
            StatusCode::NOT_IMPLEMENTED,
            "the program that embeds this node has no heap profiler; tikv-server has one",
        )
    })
}

/// Builds the response for an allocator error, most likely because profiling was disabled at
/// startup.
fn failed(error: String) -> Response {
    error_response(
        StatusCode::NOT_IMPLEMENTED,
        format!(
            "heap profiling is not possible: {error}; it needs the allocator's option prof:true, \
             which is the default unless the variable MALLOC_CONF says otherwise"
        ),
    )
}

fn switch(shared: &Shared, active: bool) -> Response {
    let profiler = match profiler(shared) {
        Ok(profiler) => profiler,
        Err(error_response) => return error_response,
    };
    match profiler.set_active(active) {
        Ok(()) => {
            tracing::info!(active, "heap profiling switched");
            let state = if active { "on" } else { "off" };
            format!("heap profiling is {state}\n").into_response()
        }
        Err(error) => failed(error),
    }
}

/// `/debug/pprof/heap_activate`
pub(super) async fn activate(State(shared): Node) -> Response {
    switch(&shared, true)
}

/// `/debug/pprof/heap_deactivate`
pub(super) async fn deactivate(State(shared): Node) -> Response {
    switch(&shared, false)
}

/// `/debug/pprof/heap_list`: the profiles stored on disk. The list is always empty, because
/// [`dump`] returns the current samples directly.
pub(super) async fn list() -> &'static str {
    ""
}

#[derive(Deserialize)]
struct Parameters {
    /// How long to sample if profiling is inactive; 0 does not activate it.
    #[serde(default)]
    seconds: u64,
}

/// Deactivates the profiling that a request activated, even if its client disconnects.
struct SwitchedOn<'a>(&'a dyn HeapProfiler);

impl Drop for SwitchedOn<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.0.set_active(false) {
            tracing::warn!(error, "failed to deactivate heap profiling");
        }
    }
}

/// `/debug/pprof/heap?seconds=10`: the samples, in the allocator's format.
pub(super) async fn dump(State(shared): Node, uri: Uri) -> Response {
    let Parameters { seconds } = match parameters(&uri) {
        Ok(parameters) => parameters,
        Err(error_response) => return error_response,
    };
    if seconds > SECONDS_MAX {
        let text = format!("seconds = {seconds}: must be from 0 to {SECONDS_MAX}");
        return error_response(StatusCode::BAD_REQUEST, text);
    }
    let profiler = match profiler(&shared) {
        Ok(profiler) => profiler,
        Err(error_response) => return error_response,
    };
    let active = match profiler.is_active() {
        Ok(active) => active,
        Err(error) => return failed(error),
    };
    let switched_on = match (active, seconds) {
        (true, _) => None,
        (false, 0) => {
            return error_response(
                StatusCode::CONFLICT,
                "heap profiling is off: request /debug/pprof/heap_activate first, or add \
                 ?seconds=10 to sample for that long",
            );
        }
        (false, _) => {
            if let Err(error) = profiler.set_active(true) {
                return failed(error);
            }
            Some(SwitchedOn(profiler.as_ref()))
        }
    };
    if switched_on.is_some() {
        let duration = Duration::from_secs(seconds);
        shared.runtime.timer.sleep(duration).await;
    }
    let response = match read_dump(profiler.as_ref()) {
        Ok(bytes) => {
            let headers = [
                (header::CONTENT_TYPE, "application/octet-stream"),
                (
                    header::CONTENT_DISPOSITION,
                    "attachment; filename=\"tikv.heap\"",
                ),
            ];
            (headers, bytes).into_response()
        }
        Err(error) => error_response(StatusCode::INTERNAL_SERVER_ERROR, error),
    };
    drop(switched_on);
    response
}

fn read_dump(profiler: &dyn HeapProfiler) -> Result<Vec<u8>, String> {
    let file = tempfile::NamedTempFile::new().map_err(|error| error.to_string())?;
    profiler.dump(file.path())?;
    std::fs::read(file.path()).map_err(|error| error.to_string())
}
