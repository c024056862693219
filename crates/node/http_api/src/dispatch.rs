//! The steps that all requests share: route, parameters, role, limits, body and keyspace.
//! The cheap rejections come first, and none of them waits for the body.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Request, header};
use axum::response::Response;
use futures::TryStreamExt as _;
use hyper::body::{Body as _, Incoming};
use runtime::Runtime;
use runtime::quota::Quota;
use security::Caller;
use tokio::sync::Semaphore;

use crate::call::{Authorizer, Call};
use crate::error::{ApiError, Code, Result, invalid};
use crate::keyspaces::Keyspaces;
use crate::limits::{BODY_TIMEOUT, COPIES, Quotas, REQUEST_BYTES_MIN};
use crate::memory::{Charge, RequestMemory};
use crate::query::{Query, percent_decoded};
use crate::routes::{self, Operation, Route};
use crate::shares::Shares;
use crate::watch::Watches;
use crate::{guard, key, list, metrics, openapi, txn, wire};

/// The state that all connections share.
pub(crate) struct Api {
    pub(crate) keyspaces: Keyspaces,
    pub(crate) body_bytes_max: usize,
    pub(crate) quotas: Quotas,
    pub(crate) shares: Shares,
    /// One permit for each list that may read.
    pub(crate) lists: Semaphore,
    pub(crate) watches: Arc<Watches>,
    pub(crate) runtime: Runtime,
}

impl Api {
    /// `connection_memory` is the share of the connection on which the request has arrived.
    pub(crate) async fn respond(
        &self,
        connection_memory: &Quota,
        caller: Option<Caller>,
        request: Request<Incoming>,
    ) -> Response {
        let uri = request.uri().clone();

        let response = match self.route(connection_memory, caller, request).await {
            Ok(response) => response,
            Err(error) => error_response(error, uri.path()),
        };

        guard::with_safety_headers(response)
    }

    async fn route(
        &self,
        connection_memory: &Quota,
        caller: Option<Caller>,
        request: Request<Incoming>,
    ) -> Result<Response> {
        let (route, encoded_key) = routes::find(request.method(), request.uri().path())?;
        let key = percent_decoded(encoded_key)?;

        let began = self.runtime.clock.now();
        let outcome = self
            .serve(route, key, connection_memory, caller, request)
            .await;

        let elapsed = self.runtime.clock.now() - began;
        let histogram = metrics::REQUEST_SECONDS.with_label_values(&[route.operation.name()]);
        histogram.observe(elapsed.as_secs_f64());
        outcome
    }

    async fn serve(
        &self,
        route: &'static Route,
        key: Vec<u8>,
        connection_memory: &Quota,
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
        let quota = match &share {
            Some(share) => &share.request_memory,
            None => connection_memory,
        };

        let memory = RequestMemory::new(quota, self.quotas.request_bytes_max);
        let mut request_charge = memory.charge(REQUEST_BYTES_MIN)?;
        let body = self.read(body, &mut request_charge).await?;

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

    /// Grows the charge of the request as the bytes of its body arrive.
    async fn read(&self, body: Incoming, charge: &mut Charge) -> Result<Vec<u8>> {
        if body.size_hint().lower() > self.body_bytes_max as u64 {
            return Err(self.body_too_large());
        }
        if body.is_end_stream() {
            return Ok(Vec::new());
        }

        let reading = async {
            let mut chunks = Body::new(body).into_data_stream();
            let mut bytes = Vec::new();

            let broken = |error| invalid(format!("failed to read the body: {error}"));
            while let Some(chunk) = chunks.try_next().await.map_err(broken)? {
                if bytes.len() + chunk.len() > self.body_bytes_max {
                    return Err(self.body_too_large());
                }

                charge.grow_to(COPIES * (bytes.len() + chunk.len()))?;
                bytes.extend_from_slice(&chunk);
            }
            Ok(bytes)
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
