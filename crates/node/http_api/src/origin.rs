//! Keeps web pages away from the API. A browser runs their scripts inside the user's network, and
//! with the user's client certificate.
//!
//! 1. A browser marks the requests of a page from another origin, with `Origin` or
//!    `Sec-Fetch-Site`. They are rejected, because a write takes effect even if the page may not
//!    read the response.
//! 2. A page can make the API its own origin by pointing its host name at this server: DNS
//!    rebinding. `Host` then has the page's name, so only known names are accepted. With TLS the
//!    browser rejects the certificate for that name, and any `Host` is accepted.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, header};

use crate::error::{Code, Result, invalid};

const SEC_FETCH_SITE: &str = "sec-fetch-site";

/// The pattern that allows every host name.
pub(crate) const ANY_HOST: &str = "*";

/// Returns whether `pattern` is a host name without a port, `*.` before one, or `*`.
#[must_use]
pub fn is_host_pattern(pattern: &str) -> bool {
    let name = pattern.strip_prefix("*.").unwrap_or(pattern);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);

    pattern == ANY_HOST || (!name.is_empty() && name.bytes().all(is_allowed))
}

/// Fails for a request that a page of another origin may have sent.
pub(crate) fn check(headers: &HeaderMap, allowed_hosts: &[String]) -> Result<()> {
    let host = headers.get(header::HOST).map(|host| host.as_bytes());

    // Browsers always send `Host`. A client of HTTP/1.0 may not.
    if let Some(host) = host {
        let authority = Authority::try_from(host).map_err(|_| invalid("Host is malformed"))?;
        let name = authority.host();

        if !is_known(name, allowed_hosts) {
            return Err(Code::UnknownHost.because(format!(
                "this server does not know the host name {name:?}: use an IP address, or add the \
                 name to api.allowed-hosts"
            )));
        }
    }

    let is_from_other_origin = match (headers.get(SEC_FETCH_SITE), headers.get(header::ORIGIN)) {
        // `none` is an address that the user has typed.
        (Some(site), _) => site != "same-origin" && site != "none",
        (None, Some(origin)) => !is_origin_of(origin.as_bytes(), host.unwrap_or_default()),
        (None, None) => false,
    };

    match is_from_other_origin {
        true => Err(Code::ForbiddenOrigin.because("pages of other origins may not use this API")),
        false => Ok(()),
    }
}

/// The scheme is not compared, because a proxy may end TLS.
fn is_origin_of(origin: &[u8], host: &[u8]) -> bool {
    let authority = origin
        .strip_prefix(b"http://")
        .or_else(|| origin.strip_prefix(b"https://"));

    authority.is_some_and(|authority| authority.eq_ignore_ascii_case(host))
}

fn is_known(name: &str, allowed_hosts: &[String]) -> bool {
    // An IPv6 address is in brackets.
    if name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
        return true;
    }

    // A name may end with the dot of the DNS root.
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let matches = |pattern: &String| {
        let pattern = pattern.trim_end_matches('.').to_ascii_lowercase();

        match pattern.strip_prefix('*') {
            Some(suffix) => name.ends_with(suffix),
            None => name == pattern,
        }
    };

    name == "localhost" || allowed_hosts.iter().any(matches)
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;
    use test_case::test_case;

    use super::*;

    #[test_case("127.0.0.1:20280", None => None; "address")]
    #[test_case("[::1]:20280", None => None; "IPv6 address")]
    #[test_case("LOCALHOST.", None => None; "localhost")]
    #[test_case("kv:80", None => None; "listed name")]
    #[test_case("a.b.svc.example", None => None; "name below a wildcard")]
    #[test_case("notsvc.example", None => Some(Code::UnknownHost); "same last letters")]
    #[test_case("127.0.0.1.page.example", None => Some(Code::UnknownHost); "rebound name")]
    #[test_case("kv", Some(("origin", "https://kv")) => None; "own origin")]
    #[test_case("kv", Some(("origin", "http://kv:81")) => Some(Code::ForbiddenOrigin); "other port")]
    #[test_case("kv", Some(("origin", "null")) => Some(Code::ForbiddenOrigin); "local file")]
    #[test_case("kv", Some((SEC_FETCH_SITE, "same-site")) => Some(Code::ForbiddenOrigin); "sibling")]
    #[test_case("kv", Some((SEC_FETCH_SITE, "none")) => None; "address bar")]
    fn rejection(host: &'static str, mark: Option<(&'static str, &'static str)>) -> Option<Code> {
        let mut headers = HeaderMap::new();
        for (name, value) in mark.into_iter().chain([("host", host)]) {
            headers.insert(name, HeaderValue::from_static(value));
        }

        let allowed_hosts = ["kv", "*.svc.example"].map(str::to_owned);
        check(&headers, &allowed_hosts)
            .err()
            .map(|error| error.code)
    }
}
