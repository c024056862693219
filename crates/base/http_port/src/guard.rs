//! The checks that a request passes on every HTTP port, before any route sees it.
//!
//! A browser runs the scripts of any web page inside the user's network, and with the user's client
//! certificate. So neither loopback nor TLS keeps a page out. The guard does:
//!
//! 1. It rejects the requests of a page from another origin. CORS would not be enough, because a
//!    write takes effect even if the page may not read the response.
//! 2. It rejects a host name that a page may have pointed at the server. See `hosts`.
//! 3. It tells the browser not to frame a response, or to hand it to another origin.
//!
//! It also rejects headers that a handler would ignore, although they change what a request means.
//!
//! The guard does not authenticate. A program can leave out the headers of a browser, and only TLS
//! and roles keep it out.

use std::fmt;

use http::uri::Authority;
use hyper::header::{
    HOST, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH, TRANSFER_ENCODING,
    X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use hyper::{HeaderMap, Method, Request, Response, StatusCode};

use crate::browser::{self, Initiator};
use crate::hosts::{self, HostRule};

const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

/// How far a `GET` of a path is open to browsers. All other methods count as `Private`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exposure {
    /// The response says nothing about the cluster, such as a script of the dashboard. Any client
    /// may request it, under any host name.
    Public,
    /// Monitoring data. Other pages may link to it. It is served under an unknown host name too, if
    /// the browser has used HTTPS: operators share a dashboard through a proxy that ends TLS.
    Report,
    /// It is served only under a known host name, and not to a page of another origin.
    Private,
    /// Like `Private`, but the `GET` may have an effect, such as starting a profiler. So it is also
    /// rejected if the browser does not say which page has caused it.
    Action,
}

/// Why the guard has rejected a request. The request has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// A page of another origin has caused the request.
    OtherOrigin,
    /// A browser asks for an [`Exposure::Action`], and does not say for which page.
    UnknownPage,
    /// `Host` has this name, which the port's [`HostRule`] does not allow.
    UnknownHost(String),
    /// `Host` is not a host with an optional port.
    MalformedHost,
    /// The body has a transfer coding other than `chunked`.
    TransferCoding,
    /// The request has this precondition, but its path has no entity tag to compare with.
    Precondition(HeaderName),
}

impl Rejection {
    /// Returns the status code of the response.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        match self {
            Rejection::OtherOrigin | Rejection::UnknownPage | Rejection::UnknownHost(_) => {
                StatusCode::FORBIDDEN
            }
            Rejection::MalformedHost | Rejection::Precondition(_) => StatusCode::BAD_REQUEST,
            Rejection::TransferCoding => StatusCode::NOT_IMPLEMENTED,
        }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Rejection::OtherOrigin => f.write_str(
                "a web page of another origin may not use this server: send the request from a \
                 program such as curl, or type the URL into the address bar",
            ),
            Rejection::UnknownPage => f.write_str(
                "any web page could have caused this request, because the browser does not name \
                 it: use TLS or localhost, or send the request from a program such as curl",
            ),
            Rejection::UnknownHost(name) => write!(
                f,
                "this server does not know the host name {name:?}, so a web page could have \
                 pointed it here: use TLS, or the server's IP address or advertised name"
            ),
            Rejection::MalformedHost => f.write_str("Host is malformed"),
            Rejection::TransferCoding => {
                f.write_str("the only supported transfer coding is chunked")
            }
            Rejection::Precondition(name) => write!(
                f,
                "the header {name} cannot make this request conditional, because its path has no \
                 entity tag"
            ),
        }
    }
}

/// What the checks need to know of a port. `B` is the body of its responses.
pub struct Guard<B> {
    /// The host names under which the port serves.
    pub host_rule: HostRule,
    /// Returns the exposure of a path.
    pub exposure_of: fn(&str) -> Exposure,
    /// Returns whether the handlers of a path evaluate `If-Match` and `If-None-Match`.
    pub has_entity_tag: fn(&str) -> bool,
    /// Builds the response to a rejected request, in the port's format of errors.
    pub respond: fn(Rejection) -> Response<B>,
}

impl<B> Guard<B> {
    /// Checks a request.
    ///
    /// An admitted request loses the headers of a browser. A PD follower forwards it to the leader,
    /// which would check it again without knowing the follower's host names.
    pub(crate) fn admit<T>(&self, request: &mut Request<T>) -> Result<(), Rejection> {
        let path = request.uri().path();
        let headers = request.headers();
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);

        let initiator = Initiator::of(headers);
        let exposure = if is_read {
            (self.exposure_of)(path)
        } else {
            Exposure::Private
        };

        if exposure != Exposure::Public {
            self.check_host(headers, initiator, exposure)?;
            check_initiator(initiator, exposure)?;
        }

        check_transfer_coding(headers)?;

        if !(self.has_entity_tag)(path) {
            if headers.contains_key(IF_MATCH) {
                return Err(Rejection::Precondition(IF_MATCH));
            }

            // For a read, this header only allows the server to leave out the body.
            if !is_read && headers.contains_key(IF_NONE_MATCH) {
                return Err(Rejection::Precondition(IF_NONE_MATCH));
            }
        }

        if initiator != Initiator::Program {
            browser::remove_browser_headers(request.headers_mut());
        }
        Ok(())
    }

    fn check_host(
        &self,
        headers: &HeaderMap,
        initiator: Initiator,
        exposure: Exposure,
    ) -> Result<(), Rejection> {
        let known_names = match &self.host_rule {
            HostRule::AnyName => return Ok(()),
            HostRule::AllClients { patterns } => patterns,
            HostRule::Browsers { names } => {
                // A page cannot rebind the name of a proxy that ends TLS.
                let is_report_over_tls =
                    exposure == Exposure::Report && browser::has_secure_url(headers);

                if initiator == Initiator::Program || is_report_over_tls {
                    return Ok(());
                }
                names
            }
        };

        // Browsers always send `Host`. A client of HTTP/1.0 may not.
        let Some(host) = headers.get(HOST) else {
            return Ok(());
        };
        let authority =
            Authority::try_from(host.as_bytes()).map_err(|_| Rejection::MalformedHost)?;

        if hosts::is_known(authority.host(), known_names) {
            Ok(())
        } else {
            Err(Rejection::UnknownHost(authority.host().to_owned()))
        }
    }
}

fn check_initiator(initiator: Initiator, exposure: Exposure) -> Result<(), Rejection> {
    match initiator {
        Initiator::Program | Initiator::SameOrigin => Ok(()),

        Initiator::Link if exposure == Exposure::Report => Ok(()),
        Initiator::Link | Initiator::OtherOrigin => Err(Rejection::OtherOrigin),

        Initiator::UnknownPage if exposure == Exposure::Action => Err(Rejection::UnknownPage),
        // If a page has caused it, this is a read, and the browser withholds the response.
        Initiator::UnknownPage => Ok(()),
    }
}

/// Hyper decodes only the last coding of `gzip, chunked`. A put would store the compressed bytes.
fn check_transfer_coding(headers: &HeaderMap) -> Result<(), Rejection> {
    let mut codings = headers.get_all(TRANSFER_ENCODING).iter();
    let Some(first) = codings.next() else {
        return Ok(());
    };

    if first.as_bytes().eq_ignore_ascii_case(b"chunked") && codings.next().is_none() {
        Ok(())
    } else {
        Err(Rejection::TransferCoding)
    }
}

/// Forbids a browser to guess the type of a response, to frame it, or to pass it to another origin.
pub(crate) fn protect_response(headers: &mut HeaderMap) {
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(X_FRAME_OPTIONS, HeaderValue::from_static("DENY"));
    headers.insert(RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
}

#[cfg(test)]
mod tests;
