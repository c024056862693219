//! Charges the large responses of the HTTP API to PD's memory quota, and moves the lists of regions
//! off the port's thread, which also carries encrypted gRPC connections.

use std::sync::Arc;

use axum::body::{Body, Bytes, HttpBody as _, to_bytes};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use futures::channel::oneshot;
use futures::{FutureExt as _, TryFutureExt as _};
use runtime::quota::Reservation;

use super::{BODY_BYTES_MAX, HttpResult, http_error};
use crate::memory::SMALL_MESSAGE_BYTES;
use crate::service::Shared;
use crate::{Error, Result};

/// An HTTP/1.1 connection has one response at a time, and a client opens as many as it likes. So
/// all of them have one share together.
const SHARE: &str = "http";

/// A response body, which holds its memory until the port has written it.
struct ChargedBody {
    bytes: Bytes,
    _unread: Reservation,
}

impl AsRef<[u8]> for ChargedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The middleware. Metrics and the dashboard's files pass it, so they work when the quota is full.
pub(super) async fn charge_reads(
    State(shared): State<Arc<Shared>>,
    request: Request,
    next: Next,
) -> HttpResult<Response> {
    let is_api_read =
        request.method() == Method::GET && request.uri().path().starts_with("/pd/api/");
    if !is_api_read {
        return Ok(next.run(request).await);
    }

    let (head, body) = request.into_parts();
    let body = to_bytes(body, BODY_BYTES_MAX)
        .map_err(|error| http_error(StatusCode::BAD_REQUEST, error.to_string()))
        .await?;

    let lists_regions = head.uri.path().starts_with("/pd/api/v1/regions");
    let reading = read(Arc::clone(&shared), head, body, next);
    if !lists_regions {
        return Ok(reading.await?);
    }

    let (sender, response) = oneshot::channel();
    let reading = reading.map(move |response| drop(sender.send(response)));
    shared.scan_worker.spawn(reading);

    Ok(response.await.unwrap_or(Err(Error::Stopped))?)
}

async fn read(shared: Arc<Shared>, head: Parts, body: Bytes, next: Next) -> Result<Response> {
    let connection = shared.memory.connection(SHARE.to_owned());

    let handle = move |_bytes_max: usize| {
        let request = Request::from_parts(head.clone(), Body::from(body.clone()));
        next.clone().run(request).map(Ok::<Response, Error>)
    };
    let response = connection.build(handle, body_bytes).await?;

    let bytes = body_bytes(&response);
    if bytes <= SMALL_MESSAGE_BYTES {
        return Ok(response);
    }

    let unread = connection.charge(bytes);
    let (head, body) = response.into_parts();
    let body = to_bytes(body, usize::MAX).await;

    let charged = ChargedBody {
        bytes: body.map_err(|error| Error::Refused(error.to_string()))?,
        _unread: unread,
    };
    Ok(Response::from_parts(
        head,
        Body::from(Bytes::from_owner(charged)),
    ))
}

fn body_bytes(response: &Response) -> usize {
    usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX)
}
