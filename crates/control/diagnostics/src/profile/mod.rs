//! `/debug/pprof/profile`: a CPU profile of all threads.
//!
//! Sampling uses a process-wide timer signal, so only one profile runs at a time and it covers all
//! nodes in the process. A client that disconnects ends its profile. Symbolization is slow and runs
//! afterwards on a dedicated thread. There is no cost until a profile is requested, but the first
//! one allocates about 250 MiB for its sample tables, of which the `pprof` crate retains 100 MiB.

#![allow(
    clippy::result_large_err,
    reason = "both variants are responses, moved once on the way to the client"
)]

mod flame_graph;
mod pprof_format;

use std::io::Write as _;
use std::time::Duration;

use axum::extract::Query;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use flate2::{Compression, write::GzEncoder};
use parking_lot::Mutex;
use pprof::{ProfilerGuard, ProfilerGuardBuilder};
use pprof_format::{Frame, Profile, Stack};
use runtime::Runtime;
use serde::Deserialize;

/// Longer profiles add no information and fill the sample table.
const SECONDS_MAX: u64 = 300;
/// At a higher frequency the sampling itself would dominate the profile.
const FREQUENCY_MAX: i32 = 1000;
/// Libraries in which unwinding is unsafe: the unwinder and its callees.
const BLOCKED: &[&str] = &["libc", "libgcc", "pthread", "vdso"];

/// Held while a profile is taken.
static RUNNING: Mutex<()> = Mutex::new(());

#[derive(Deserialize)]
struct Parameters {
    /// The sampling duration.
    #[serde(default = "default_seconds")]
    seconds: u64,
    /// Samples per second of CPU time.
    #[serde(default = "default_frequency")]
    frequency: i32,
    /// `svg` for a flame graph.
    #[serde(default, rename = "type")]
    kind: String,
}

fn default_seconds() -> u64 {
    10
}

/// Chosen so that sampling does not align with work that repeats every second or millisecond.
fn default_frequency() -> i32 {
    99
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Pprof,
    Svg,
}

fn error_response(status: StatusCode, text: impl Into<String>) -> Response {
    (status, text.into() + "\n").into_response()
}

/// Responds to a request for a CPU profile, with a query like `seconds=10&frequency=99&type=svg`.
pub async fn cpu_profile(runtime: Runtime, uri: Uri, headers: HeaderMap) -> Response {
    let parameters: Parameters = match Query::try_from_uri(&uri) {
        Ok(Query(parameters)) => parameters,
        Err(error) => return error_response(StatusCode::BAD_REQUEST, error.body_text()),
    };
    let form = match form(&parameters.kind, &headers) {
        Ok(form) => form,
        Err(error_response) => return error_response,
    };
    let (seconds, frequency) = (parameters.seconds, parameters.frequency);
    if !(1..=SECONDS_MAX).contains(&seconds) {
        let text = format!("seconds = {seconds}: must be from 1 to {SECONDS_MAX}");
        return error_response(StatusCode::BAD_REQUEST, text);
    }
    if !(1..=FREQUENCY_MAX).contains(&frequency) {
        let text = format!("frequency = {frequency}: must be from 1 to {FREQUENCY_MAX}");
        return error_response(StatusCode::BAD_REQUEST, text);
    }
    let guard = {
        let Some(_starting) = RUNNING.try_lock() else {
            return busy();
        };
        let builder = ProfilerGuardBuilder::default();
        match builder.frequency(frequency).blocklist(BLOCKED).build() {
            Ok(guard) => guard,
            Err(pprof::Error::Running) => return busy(),
            Err(error) => {
                return error_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
            }
        }
    };
    let began = runtime.clock.unix_nanos();
    let duration = Duration::from_secs(seconds);
    runtime.timer.sleep(duration).await;
    let rendering = runtime.spawner.spawn_dedicated("profile", async move {
        let profile = Profile {
            stacks: stacks(&guard)?,
            unix_nanos: began,
            duration,
            frequency,
        };
        render(&profile, form)
    });
    match rendering.await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) => error_response(StatusCode::INTERNAL_SERVER_ERROR, error),
        Err(error) => error_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

fn busy() -> Response {
    error_response(
        StatusCode::TOO_MANY_REQUESTS,
        "a CPU profile of this process is already running; retry when it is done",
    )
}

/// Selects the output format by the `type` parameter, or else by the `Accept` header.
fn form(kind: &str, headers: &HeaderMap) -> Result<Form, Response> {
    match kind {
        "svg" | "flamegraph" => Ok(Form::Svg),
        "pprof" | "protobuf" => Ok(Form::Pprof),
        "" => {
            let accepted = headers
                .get(header::ACCEPT)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default();
            let shows = ["text/html", "image/svg"]
                .iter()
                .any(|kind| accepted.contains(kind));
            Ok(if shows { Form::Svg } else { Form::Pprof })
        }
        other => Err(error_response(
            StatusCode::BAD_REQUEST,
            format!("type = {other}: must be pprof or svg"),
        )),
    }
}

/// Returns the symbolized samples. This is slow.
fn stacks(guard: &ProfilerGuard<'_>) -> Result<Vec<Stack>, String> {
    let report = guard.report().build().map_err(|error| error.to_string())?;
    // The cache holds the whole program's symbols: several hundred MiB in a debug build.
    backtrace::clear_symbol_cache();
    let frame = |symbol: &pprof::Symbol| Frame {
        name: symbol.name(),
        system_name: symbol.sys_name().into_owned(),
        file: symbol.filename().into_owned(),
        line: symbol.lineno(),
    };
    Ok(report
        .data
        .iter()
        .map(|(frames, count)| Stack {
            thread: frames.thread_name.clone(),
            frames: frames.frames.iter().flatten().map(frame).collect(),
            count: u64::try_from(*count).unwrap_or(0),
        })
        .collect())
}

fn render(profile: &Profile, form: Form) -> Result<Response, String> {
    match form {
        Form::Svg => {
            let graph = flame_graph::svg(profile);
            Ok(([(header::CONTENT_TYPE, "image/svg+xml")], graph).into_response())
        }
        Form::Pprof => {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            let written = encoder.write_all(&pprof_format::encode(profile));
            let packed = written
                .and_then(|()| encoder.finish())
                .map_err(|error| error.to_string())?;
            let headers = [
                (header::CONTENT_TYPE, "application/octet-stream"),
                (
                    header::CONTENT_DISPOSITION,
                    "attachment; filename=\"profile.pb.gz\"",
                ),
            ];
            Ok((headers, packed).into_response())
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn format_follows_type_parameter_and_accept_header() {
        let requested_form = |kind: &str, accept: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, HeaderValue::from_static(accept));
            form(kind, &headers).ok()
        };
        assert!(requested_form("", "*/*") == Some(Form::Pprof));
        assert!(requested_form("", "text/html,application/xhtml+xml") == Some(Form::Svg));
        assert!(requested_form("", "image/svg+xml") == Some(Form::Svg));
        assert!(requested_form("svg", "*/*") == Some(Form::Svg));
        assert!(requested_form("pprof", "text/html") == Some(Form::Pprof));
        assert!(requested_form("pdf", "*/*").is_none());
    }
}
