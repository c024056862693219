//! Rejects an HTTP request that a PD member has forwarded to another member than this one.

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use security::{RECIPIENT_HEADER, Recipient};

/// Makes all routes of `router` reject the requests that name another recipient than `member`.
pub fn guard_routes(router: Router, member: Recipient) -> Router {
    router.layer(from_fn_with_state(member, check))
}

async fn check(State(member): State<Recipient>, request: Request, next: Next) -> Response {
    if let Some(header) = request.headers().get(RECIPIENT_HEADER)
        && let Err(mismatch) = member.check_header(header.as_bytes())
    {
        let reason = axum::Json(mismatch.to_string());
        return (StatusCode::SERVICE_UNAVAILABLE, reason).into_response();
    }

    next.run(request).await
}
