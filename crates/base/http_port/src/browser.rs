//! Recognises the requests of a web browser, and finds out which page has caused them.
//!
//! A browser names the page in two headers that no script can set or remove, but not always:
//!
//! - It sends `Sec-Fetch-Site` only over HTTPS and to loopback.
//! - It sends `Origin` with every method but `GET` and `HEAD`, and with a `GET` whose response a
//!   page of another origin wants to read.
//!
//! So a plain `GET` to `http://10.0.0.5` has neither. It may be an address that the user has typed,
//! or an image in a hostile page. The same holds for a page's `GET` after DNS rebinding.

use hyper::HeaderMap;
use hyper::header::{ACCEPT_LANGUAGE, HOST, HeaderName, HeaderValue, ORIGIN, USER_AGENT};

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const SEC_FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// The kind of client or page that has caused a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Initiator {
    /// A client that is not a browser.
    Program,
    /// A page with the origin of the request's URL, or the user in the address bar.
    SameOrigin,
    /// A page of another origin, which opens the URL in a tab. It cannot read the response.
    Link,
    /// A page of another origin, in any other way: a script, an image or a frame.
    OtherOrigin,
    /// A browser that does not say.
    UnknownPage,
}

impl Initiator {
    pub(crate) fn of(headers: &HeaderMap) -> Initiator {
        if let Some(site) = headers.get(SEC_FETCH_SITE) {
            // `none` is an address that the user has typed.
            if site == "same-origin" || site == "none" {
                return Initiator::SameOrigin;
            }

            // A frame has the destination `iframe`.
            let destination = headers.get(SEC_FETCH_DEST);
            if destination.is_some_and(|destination| destination == "document") {
                return Initiator::Link;
            }

            return Initiator::OtherOrigin;
        }

        match headers.get(ORIGIN) {
            Some(origin) if is_origin_of(origin, headers.get(HOST)) => Initiator::SameOrigin,
            Some(_) => Initiator::OtherOrigin,
            None if has_browser_defaults(headers) => Initiator::UnknownPage,
            None => Initiator::Program,
        }
    }
}

/// Returns whether the browser has used HTTPS or a loopback URL. Neither is open to DNS rebinding.
pub(crate) fn has_secure_url(headers: &HeaderMap) -> bool {
    headers.contains_key(SEC_FETCH_SITE)
}

/// Removes the headers by which [`Initiator::of`] recognises a browser.
pub(crate) fn remove_browser_headers(headers: &mut HeaderMap) {
    for name in [SEC_FETCH_SITE, ORIGIN, ACCEPT_LANGUAGE, USER_AGENT] {
        headers.remove(name);
    }
}

/// The scheme is not compared, because a proxy may end TLS.
fn is_origin_of(origin: &HeaderValue, host: Option<&HeaderValue>) -> bool {
    let origin = origin.as_bytes();
    let authority = origin
        .strip_prefix(b"http://")
        .or_else(|| origin.strip_prefix(b"https://"));

    match (authority, host) {
        (Some(authority), Some(host)) => authority.eq_ignore_ascii_case(host.as_bytes()),
        _ => false,
    }
}

/// Returns whether the request has one of the headers that a browser adds to all of its requests.
fn has_browser_defaults(headers: &HeaderMap) -> bool {
    // The `fetch` of Node.js adds `Accept-Language` too. But it sends `Sec-Fetch-Mode` without
    // `Sec-Fetch-Site`, which no browser does.
    if headers.contains_key(SEC_FETCH_MODE) {
        return false;
    }

    // In some browsers a script can replace `User-Agent`. It cannot remove `Accept-Language`.
    let user_agent = headers.get(USER_AGENT);
    let has_browser_agent = user_agent.is_some_and(|name| name.as_bytes().starts_with(b"Mozilla/"));

    has_browser_agent || headers.contains_key(ACCEPT_LANGUAGE)
}
