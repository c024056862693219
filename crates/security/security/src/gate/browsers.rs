//! Keeps web pages away from the gRPC ports. `http_port` does that for the HTTP ports.
//!
//! Over TLS a browser speaks HTTP/2, with the client certificate that its user has imported for the
//! dashboard. Any page can then post a body that gRPC takes for a call. The page cannot read the
//! response, but a write would take effect. Without TLS, no browser speaks HTTP/2.

use grpcio::{CheckResult, RpcContext, RpcStatus, RpcStatusCode, ServerChecker};

/// A browser sends this header with every `POST`, and no gRPC client sends it.
const ORIGIN: &str = "origin";

/// Rejects every call of a browser, before its handler runs.
#[derive(Clone, Copy)]
pub(super) struct BrowserChecker;

impl ServerChecker for BrowserChecker {
    fn check(&mut self, context: &RpcContext<'_>) -> CheckResult {
        let mut headers = context.request_headers().iter();
        if !headers.any(|(name, _)| name == ORIGIN) {
            return CheckResult::Continue;
        }

        CheckResult::Abort(RpcStatus::with_message(
            RpcStatusCode::PERMISSION_DENIED,
            "a web page may not call this server".to_owned(),
        ))
    }

    fn box_clone(&self) -> Box<dyn ServerChecker> {
        Box::new(*self)
    }
}
