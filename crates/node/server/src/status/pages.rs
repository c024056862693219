//! Read-only pages: status, readiness, metrics and the command line.

use std::io::Write as _;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::write::GzEncoder;
use prometheus::{Encoder as _, TextEncoder};
use serde::Deserialize;
use store_tasks::metrics;

use super::{Node, error_response, json, parameters};

/// `/status`
pub(super) async fn status(State(shared): Node) -> Response {
    json(StatusCode::OK, &shared.node.status())
}

#[derive(Deserialize)]
struct RecoveryParameters {
    /// If present, with any value, the timestamp floor also covers the stored data.
    scan: Option<String>,
}

/// `/recovery`
pub(super) async fn recovery(State(shared): Node, uri: Uri) -> Response {
    let parameters: RecoveryParameters = match parameters(&uri) {
        Ok(parameters) => parameters,
        Err(error_response) => return error_response,
    };

    if parameters.scan.is_none() {
        return json(StatusCode::OK, &shared.node.recovery());
    }

    let node = shared.node.clone();
    let scan = async move { node.recovery_after_scan().await };
    let thread = shared.runtime.spawner.spawn_dedicated("tso-floor", scan);

    match thread.await {
        Ok(Ok(report)) => json(StatusCode::OK, &report),
        Ok(Err(error)) => error_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
        Err(error) => error_response(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}

#[derive(Deserialize)]
struct ReadyParameters {
    /// If present, with any value, the response lists each condition.
    verbose: Option<String>,
    /// If present, with any value, only the conditions that the server knows itself count.
    local: Option<String>,
}

/// `/ready`
pub(super) async fn ready(State(shared): Node, uri: Uri) -> Response {
    let parameters: ReadyParameters = match parameters(&uri) {
        Ok(parameters) => parameters,
        Err(error_response) => return error_response,
    };
    let conditions = shared.node.readiness(parameters.local.is_some()).await;
    let code = if conditions.iter().all(|(_, ready)| *ready) {
        StatusCode::OK
    } else {
        StatusCode::INTERNAL_SERVER_ERROR
    };
    if parameters.verbose.is_none() {
        return code.into_response();
    }
    let conditions: serde_json::Map<String, serde_json::Value> = conditions
        .into_iter()
        .map(|(name, ready)| (name.to_owned(), ready.into()))
        .collect();
    json(code, &conditions.into())
}

/// `/metrics`, in the Prometheus text format.
pub(super) async fn metrics(State(shared): Node, headers: HeaderMap) -> Response {
    metrics::refresh(&shared.node.memory);
    let encoder = TextEncoder::new();
    let mut text = Vec::new();
    if let Err(error) = encoder.encode(&prometheus::gather(), &mut text) {
        return error_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
    }
    let content_type = (header::CONTENT_TYPE, encoder.format_type().to_owned());
    let vary = (header::VARY, "accept-encoding".to_owned());
    if !accepts_gzip(&headers) {
        return ([content_type, vary], text).into_response();
    }
    match gzip(&text) {
        Ok(packed) => {
            let encoding = (header::CONTENT_ENCODING, "gzip".to_owned());
            ([content_type, vary, encoding], packed).into_response()
        }
        Err(error) => error_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

/// Returns whether `Accept-Encoding` lists gzip with a non-zero weight.
fn accepts_gzip(headers: &HeaderMap) -> bool {
    let named = headers
        .get_all(header::ACCEPT_ENCODING)
        .iter()
        .filter_map(|value| value.to_str().ok());
    named.flat_map(|value| value.split(',')).any(|one| {
        let mut parts = one.split(';').map(str::trim);
        let coding = parts.next().unwrap_or_default();
        let is_excluded = parts.any(|part| {
            part.strip_prefix("q=")
                .and_then(|weight| weight.parse::<f32>().ok())
                .is_some_and(|weight| weight == 0.0)
        });
        coding.eq_ignore_ascii_case("gzip") && !is_excluded
    })
}

/// Compresses `bytes`, favouring speed over size.
fn gzip(bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut packer = GzEncoder::new(Vec::new(), Compression::fast());
    packer.write_all(bytes)?;
    packer.finish()
}

/// `/engine_type`: the value of `storage.engine`.
pub(super) async fn engine_type() -> &'static str {
    "raft-kv"
}

/// `/resource_groups`: the groups whose background jobs this store limits.
pub(super) async fn resource_groups(State(shared): Node) -> Response {
    let limits = shared.node.background_limits.get().map(|it| it.groups());
    let groups = limits.into_iter().flatten().map(|(name, it)| {
        let settings = serde_json::json!({
            "job_types": it.get_job_types(),
            "utilization_limit": it.utilization_limit,
        });
        serde_json::json!({ "name": name, "background_settings": settings })
    });
    json(StatusCode::OK, &groups.collect())
}

/// `/debug/pprof/profile`
pub(super) async fn cpu_profile(
    State(shared): Node,
    uri: axum::http::Uri,
    headers: HeaderMap,
) -> Response {
    diagnostics::cpu_profile(shared.runtime, uri, headers).await
}

/// `/debug/pprof/cmdline`: the arguments, separated by NUL bytes.
pub(super) async fn cmdline() -> Vec<u8> {
    let arguments: Vec<Vec<u8>> = std::env::args_os()
        .map(std::ffi::OsString::into_encoded_bytes)
        .collect();
    arguments.join(&0)
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn accept_encoding_selects_gzip() {
        for (value, expected) in [
            ("gzip", true),
            ("identity, GZIP;q=0.5", true),
            ("gzip;q=0", false),
            ("gzip; q=0.000", false),
            ("deflate", false),
            ("", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static(value));
            assert_eq!(accepts_gzip(&headers), expected, "{value}");
        }
        assert!(!accepts_gzip(&HeaderMap::new()));
    }
}
