//! The steps that all requests share: route, parameters, role, limits, body and keyspace.
//! The cheap rejections come first, and none of them waits for the body.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Request, header};
use axum::response::Response;
use futures::TryStreamExt as _;
use hyper::body::{Body as _, Incoming};
use runtime::Runtime;
use security::Caller;
use tokio::sync::Semaphore;

use crate::call::{Authorizer, Call};
use crate::error::{ApiError, Code, Result, invalid};
use crate::keyspaces::Keyspaces;
use crate::limits::{BODY_TIMEOUT, COPIES, REQUEST_BYTES_MIN};
use crate::memory::{MemoryBudget, Reservation};
use crate::query::{Query, percent_decoded};
use crate::routes::{self, Operation, Route};
use crate::shares::Shares;
use crate::watch::Watches;
use crate::{guard, key, list, metrics, openapi, txn, wire};

/// The state that all connections share.
pub(crate) struct Api {
    pub(crate) keyspaces: Keyspaces,
    pub(crate) body_bytes_max: usize,
    pub(crate) memory: MemoryBudget,
    pub(crate) shares: Shares,
    /// One permit for each list that may read.
    pub(crate) lists: Semaphore,
    pub(crate) watches: Arc<Watches>,
    pub(crate) runtime: Runtime,
}

impl Api {
    pub(crate) async fn respond(
        &self,
        caller: Option<Caller>,
        request: Request<Incoming>,
    ) -> Response {
        let uri = request.uri().clone();

        let response = match self.route(caller, request).await {
            Ok(response) => response,
            Err(error) => error_response(error, uri.path()),
        };

        guard::with_safety_headers(response)
    }

    async fn route(&self, caller: Option<Caller>, request: Request<Incoming>) -> Result<Response> {
        let (route, encoded_key) = routes::find(request.method(), request.uri().path())?;
        let key = percent_decoded(encoded_key)?;

        let began = self.runtime.clock.now();
        let outcome = self.serve(route, key, caller, request).await;

        let elapsed = self.runtime.clock.now() - began;
        let histogram = metrics::REQUEST_SECONDS.with_label_values(&[route.operation.name()]);
        histogram.observe(elapsed.as_secs_f64());
        outcome
    }

    async fn serve(
        &self,
        route: &'static Route,
        key: Vec<u8>,
        mut caller: Option<Caller>,
        request: Request<Incoming>,
    ) -> Result<Response> {
        let (head, body) = request.into_parts();
        let query = Query::parse(head.uri.query().unwrap_or_default(), route.parameters)?;

        check_body_is_usable(route, &head.headers, &body)?;
        if let Some(caller) = &mut caller {
            Authorizer::check_any_key(caller, route)?;
        }

        let share = caller.as_ref().and_then(|caller| self.shares.of(caller));
        let memory = self.memory.within(share.as_deref());
        let _of_request = memory.reserve(REQUEST_BYTES_MIN)?;
        let (body, _of_body) = self.read(body, &memory).await?;

        let keyspace = self.keyspaces.get(query.text("keyspace")?).await?;
        let call = Call {
            authorizer: Authorizer::new(caller, route, keyspace.gateway.clone()),
            keyspace,
            query,
            headers: head.headers,
            body,
            memory,
            share,
            is_within_quota: false.into(),
        };

        // With boxes, a get does not allocate and move the large future of a transaction.
        match route.operation {
            Operation::Get => Box::pin(key::get(call, key)).await,
            Operation::Put => Box::pin(key::put(call, key)).await,
            Operation::Delete => Box::pin(key::delete(call, key)).await,
            Operation::List => Box::pin(list::list(call, &self.lists)).await,
            Operation::Txn => Box::pin(txn::txn(call)).await,
            Operation::Watch => Box::pin(self.watches.open(call)).await,
            Operation::Health => {
                call.gateway().0.timestamp().await?;
                Ok(wire::json_response(&serde_json::json!({})))
            }
            Operation::Describe => Ok(wire::json_response(&openapi::document())),
        }
    }

    fn body_too_large(&self) -> ApiError {
        Code::TooLarge.because(format!(
            "a body may have {} bytes; the limit is api.max-body-size",
            self.body_bytes_max
        ))
    }

    /// Reserves the memory of a body as its bytes arrive, beyond that of every request.
    async fn read(
        &self,
        body: Incoming,
        memory: &MemoryBudget,
    ) -> Result<(Vec<u8>, Vec<Reservation>)> {
        if body.size_hint().lower() > self.body_bytes_max as u64 {
            return Err(self.body_too_large());
        }
        if body.is_end_stream() {
            return Ok(Default::default());
        }

        let reading = async {
            let mut chunks = Body::new(body).into_data_stream();
            let mut bytes = Vec::new();
            let mut reservations = Vec::new();

            let broken = |error| invalid(format!("failed to read the body: {error}"));
            while let Some(chunk) = chunks.try_next().await.map_err(broken)? {
                if bytes.len() + chunk.len() > self.body_bytes_max {
                    return Err(self.body_too_large());
                }

                let needed_bytes = COPIES * (bytes.len() + chunk.len());
                while (reservations.len() + 1) * REQUEST_BYTES_MIN < needed_bytes {
                    reservations.push(memory.reserve(REQUEST_BYTES_MIN)?);
                }
                bytes.extend_from_slice(&chunk);
            }
            Ok((bytes, reservations))
        };

        match self.runtime.timer.timeout(BODY_TIMEOUT, reading).await {
            Ok(outcome) => outcome,
            Err(_) => Err(Code::RequestTimeout
                .because(format!("the body did not arrive within {BODY_TIMEOUT:?}"))),
        }
    }
}

/// Rejects a body that would be ignored, or stored as something else than the caller means.
fn check_body_is_usable(route: &Route, headers: &HeaderMap, body: &Incoming) -> Result<()> {
    // Some clients send an empty chunked body with every request.
    if !route.operation.has_body() && body.size_hint().lower() > 0 {
        let Route { method, path, .. } = route;
        return Err(invalid(format!("{method} {path} takes no body")));
    }

    for name in [header::CONTENT_ENCODING, header::CONTENT_RANGE] {
        if headers.contains_key(&name) {
            return Err(invalid(format!("the header {name} is not supported")));
        }
    }
    Ok(())
}

fn error_response(error: ApiError, path: &str) -> Response {
    let code = error.code;
    let mut response = error.into_response();

    if code == Code::MethodNotAllowed
        && let Ok(methods) = HeaderValue::try_from(routes::methods_of(path))
    {
        response.headers_mut().insert(header::ALLOW, methods);
    }
    response
}
