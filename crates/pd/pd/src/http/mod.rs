//! The HTTP API for monitors, operators and clients. It only translates: reads come from
//! [`state`](pd_core::state), and writes go through the same plans as gRPC.
//!
//! An error is a JSON string with upstream PD's status code. The duration and size of a request
//! are bounded; the port authenticates connections, keeps web pages out, and checks roles.

mod admin;
mod cluster;
mod config;
mod dashboard;
mod evictions;
mod format;
mod gc;
mod guard;
mod heat_map;
mod hotspot;
mod keyspaces;
mod lists;
mod operators;
mod policy;
mod recovery;
mod region_actions;
mod region_labels;
mod region_lists;
mod regions;
mod roles;
mod routes;
mod rules;
mod schedule;
mod schedulers;
mod service_middleware;
mod store_settings;
mod stores;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{DefaultBodyLimit, FromRequest, Request};
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use pd_core::change::Change;
use pd_core::state::PdState;
use pd_etcd::EtcdState;
use serde::Serialize;

pub(crate) use guard::guard;
pub use roles::http_rules;
pub(crate) use roles::rejection;
pub use routes::{HttpRoute, ROUTES};

use crate::service::{Service, Shared};
use crate::{Error, PdConfig, Result};

/// The largest body.
const BODY_BYTES_MAX: usize = 1 << 20;
/// The timeout of a request, from its head to its response, including the body.
const REQUEST_MAX: Duration = Duration::from_secs(30);

/// The state of the handlers. Cheap to clone.
#[derive(Clone)]
struct Http {
    service: Service,
    config: Arc<PdConfig>,
    /// In seconds since the epoch.
    started_at: i64,
}

impl Http {
    fn shared(&self) -> &Shared {
        &self.service.shared
    }

    /// Reads durable state, or fails if the cluster is not bootstrapped.
    async fn read<R>(&self, look: impl FnOnce(&PdState) -> Result<R>) -> HttpResult<R> {
        let look = |state: &PdState| {
            state.check_bootstrapped()?;
            look(state)
        };
        self.shared().cluster.regions_loaded().await?;
        Ok(self.shared().cluster.read_durable(look).await?)
    }

    /// Reads durable documents of the etcd store, also before the cluster is bootstrapped. `read`
    /// gets the store and the cluster id.
    async fn read_documents<R>(
        &self,
        read: impl FnOnce(&EtcdState, u64) -> pd_scheduler::Result<R>,
    ) -> HttpResult<R> {
        let shared = self.shared();
        let read = |state: &PdState| Ok(read(state.etcd(), shared.cluster_id)?);
        Ok(shared.cluster.read_durable(read).await?)
    }

    /// Applies the changes that `plan` returns, and waits until they are durable. `plan` gets the
    /// latest state and the cluster id.
    async fn write(
        &self,
        plan: impl FnOnce(&PdState, u64) -> pd_scheduler::Result<Vec<Change>> + Send + 'static,
    ) -> Result<()> {
        let cluster_id = self.shared().cluster_id;
        let plan = move |state: &PdState| Ok((plan(state, cluster_id)?, ()));
        self.shared().cluster.mutate(plan).await
    }

    fn unix_seconds(&self) -> u64 {
        self.shared().runtime.clock.unix_millis() / 1000
    }
}

/// Everything under `/`.
pub(crate) fn router(service: Service, config: PdConfig) -> Router {
    let timer = service.shared.runtime.timer.clone();
    let charged = middleware::from_fn_with_state(Arc::clone(&service.shared), lists::charge_reads);
    let profile = profile_route(service.shared.runtime.clone());
    let unix_millis = service.shared.runtime.clock.unix_millis();
    let http = Http {
        service,
        config: Arc::new(config),
        started_at: i64::try_from(unix_millis / 1000).unwrap_or(i64::MAX),
    };
    let mut router = Router::new();
    for route in ROUTES {
        router = router.route(route.path, (route.handler)());
    }
    let limited = move |request: Request, next: Next| {
        let timer = timer.clone();
        async move {
            // Before any of it is read.
            if claimed_length(&request).is_some_and(|length| length > BODY_BYTES_MAX as u64) {
                let text = format!("a body may have {BODY_BYTES_MAX} bytes");
                return http_error(StatusCode::PAYLOAD_TOO_LARGE, text).into_response();
            }
            match timer.timeout(REQUEST_MAX, next.run(request)).await {
                Ok(response) => response,
                Err(_) => http_error(StatusCode::REQUEST_TIMEOUT, "the request took too long")
                    .into_response(),
            }
        }
    };
    router
        .fallback(|| async { http_error(StatusCode::NOT_FOUND, "404 page not found") })
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(charged)
        .layer(middleware::from_fn(limited))
        .with_state(http)
        .merge(profile)
}

/// Returns the route of this member's CPU profile, which may take longer than other requests.
pub fn profile_route(runtime: runtime::Runtime) -> Router {
    let profile = move |uri, headers| diagnostics::cpu_profile(runtime, uri, headers);
    Router::new().route("/pd/api/v1/debug/pprof/profile", get(profile))
}

fn claimed_length(request: &Request) -> Option<u64> {
    let length = request.headers().get(header::CONTENT_LENGTH)?;
    length.to_str().ok()?.parse().ok()
}

/// An error response: a status code and a message.
#[derive(Debug)]
struct HttpError(StatusCode, String);

/// The result of a handler.
type HttpResult<T> = std::result::Result<T, HttpError>;

fn http_error(code: StatusCode, text: impl Into<String>) -> HttpError {
    HttpError(code, text.into())
}

fn bad_request(text: impl Into<String>) -> HttpError {
    http_error(StatusCode::BAD_REQUEST, text)
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        (self.0, Json(self.1)).into_response()
    }
}

impl From<Error> for HttpError {
    fn from(error: Error) -> HttpError {
        let code = match &error {
            Error::Stopped | Error::Busy | Error::MemoryQuota(_) => StatusCode::SERVICE_UNAVAILABLE,
            Error::EntryNotFound(_) | Error::RegionNotFound(_) => StatusCode::NOT_FOUND,
            Error::Duplicated(_) | Error::AlreadyBootstrapped => StatusCode::CONFLICT,
            Error::StoreTombstone(_) => StatusCode::GONE,
            Error::Refused(_)
            | Error::NotAMember(_)
            | Error::InvalidArgument(_)
            | Error::InvalidValue(_)
            | Error::RangeNotCovered(_)
            | Error::ClusterIdMismatch { .. }
            | Error::Etcd(_) => StatusCode::BAD_REQUEST,
            // Upstream PD returns 500 for this, and clients retry until it passes.
            Error::NotBootstrapped
            | Error::Config(_)
            | Error::Listen { .. }
            | Error::Store(_)
            | Error::Damaged { .. } => StatusCode::INTERNAL_SERVER_ERROR,
        };
        http_error(code, error.to_string())
    }
}

impl From<pd_scheduler::Error> for HttpError {
    fn from(error: pd_scheduler::Error) -> HttpError {
        Error::from(error).into()
    }
}

/// A pretty-printed JSON response.
struct Json<T>(T);

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        match serde_json::to_string_pretty(&self.0) {
            Ok(body) => ([(header::CONTENT_TYPE, "application/json")], body).into_response(),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
        }
    }
}

/// A JSON body, whatever type the client says it has; an empty one is an empty object.
struct Body<T>(T);

impl<S: Send + Sync, T: serde::de::DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = HttpError;

    async fn from_request(request: Request, state: &S) -> HttpResult<Self> {
        let bytes = axum::body::Bytes::from_request(request, state)
            .await
            .map_err(|rejection| http_error(rejection.status(), rejection.body_text()))?;
        let text: &[u8] = if bytes.is_empty() { b"{}" } else { &bytes };
        serde_json::from_slice(text)
            .map(Body)
            .map_err(|error| bad_request(format!("invalid JSON: {error}")))
    }
}

/// A number in a path or query, with the name it has there.
fn number<N: std::str::FromStr<Err: std::fmt::Display>>(name: &str, text: &str) -> HttpResult<N> {
    text.parse()
        .map_err(|error| bad_request(format!("{name} {text:?}: {error}")))
}

/// Returns the routes that every member serves itself, whether or not it is the leader.
pub fn local_routes() -> Router {
    // A metric is registered on its first use, and an alert needs it before.
    drop(crate::metrics::all());
    // The dashboard must open while there is no leader, to say so.
    let mut router = Router::new()
        .route("/metrics", get(metrics))
        .route("/dashboard/", get(dashboard::page))
        .route("/dashboard/app.js", get(dashboard::script))
        .route("/dashboard/style.css", get(dashboard::style));

    for (name, text) in dashboard::MODULES {
        let module = get(move || async move { dashboard::javascript(text) });
        router = router.route(&format!("/dashboard/{name}"), module);
    }
    for path in ["/ping", "/pd/ping", "/pd/api/v1/ping"] {
        router = router.route(path, get(cluster::ping));
    }
    router
}

async fn metrics() -> Response {
    use prometheus::Encoder as _;
    let encoder = prometheus::TextEncoder::new();
    let mut body = Vec::new();
    match encoder.encode(&prometheus::gather(), &mut body) {
        Ok(()) => {
            let kind = encoder.format_type().to_owned();
            ([(header::CONTENT_TYPE, kind)], body).into_response()
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
