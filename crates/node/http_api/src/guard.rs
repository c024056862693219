//! What the guard of `http_port` needs to know of the API, and the API's own safety headers.

use axum::body::Body;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use http_port::{Exposure, Guard, HostRule, Rejection};
use security::Security;

use crate::error::{Code, invalid};
use crate::routes;

/// Returns the guard of the API's port.
pub(crate) fn new(security: &Security, allowed_hosts: Vec<String>) -> Guard<Body> {
    let host_rule = if security.is_enabled() {
        HostRule::AnyName
    } else {
        HostRule::AllClients {
            patterns: allowed_hosts,
        }
    };

    Guard {
        host_rule,
        exposure_of,
        has_entity_tag: routes::names_key,
        respond,
    }
}

/// Adds that no browser may render the response, and that no cache may keep it.
pub(crate) fn with_safety_headers(mut response: Response) -> Response {
    let no_rendering = HeaderValue::from_static("default-src 'none'; sandbox");

    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, no_rendering);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));

    response
}

fn exposure_of(path: &str) -> Exposure {
    // A load balancer's probe has any `Host`, and its response has no data.
    if path == routes::HEALTH_PATH {
        Exposure::Public
    } else {
        Exposure::Private
    }
}

fn respond(rejection: Rejection) -> Response {
    let error = match &rejection {
        Rejection::OtherOrigin | Rejection::UnknownPage => {
            Code::ForbiddenOrigin.because(rejection.to_string())
        }
        Rejection::UnknownHost(name) => Code::UnknownHost.because(format!(
            "this server does not know the host name {name:?}: use an IP address, or add the name \
             to api.allowed-hosts"
        )),
        Rejection::MalformedHost => invalid(rejection.to_string()),
        Rejection::TransferCoding => Code::NotImplemented.because(rejection.to_string()),
        Rejection::Precondition(name) => invalid(format!(
            "the header {name} works only on a single key: a transaction has its conditions in \
             its body"
        )),
    };

    with_safety_headers(error.into_response())
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use serde_json::Value;
    use test_case::test_case;

    use super::*;

    #[test_case(Rejection::OtherOrigin => "forbidden_origin")]
    #[test_case(Rejection::UnknownHost("page.example".to_owned()) => "unknown_host")]
    #[test_case(Rejection::TransferCoding => "not_implemented")]
    #[test_case(Rejection::Precondition(header::IF_MATCH) => "invalid_request")]
    fn code_of(rejection: Rejection) -> String {
        let response = respond(rejection.clone());
        assert_eq!(response.status(), rejection.status());

        let body = block_on(axum::body::to_bytes(response.into_body(), usize::MAX)).unwrap();
        let error: Value = serde_json::from_slice(&body).unwrap();
        error["code"].as_str().unwrap().to_owned()
    }
}
