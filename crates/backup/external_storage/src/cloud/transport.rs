//! The HTTP layer below `object_store`. It adds the headers for which that crate has no setting,
//! and turns each unsuccessful response into a [`Rejection`], because the errors of that crate hide
//! the status. It also detects a listing that the server has cut short.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::header::IF_NONE_MATCH;
use http::{HeaderMap, Method, StatusCode};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientOptions, RetryConfig};
use percent_encoding::percent_decode_str;

use super::failure::redact;

/// The limit for a whole request. A part takes this long at 46 KiB/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(180);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The characters of an error document that a message quotes.
const QUOTED_CHARS_MAX: usize = 1000;

/// The headers whose whole value is a credential.
const SECRET_HEADERS: [&str; 3] = [
    "x-amz-security-token",
    "x-amz-server-side-encryption-customer-key",
    "x-ms-encryption-key",
];

/// Returns the options of a client for the server at `url`.
pub(super) fn client_options(url: &str) -> ClientOptions {
    ClientOptions::new()
        .with_timeout(REQUEST_TIMEOUT)
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_allow_http(url.starts_with("http://"))
}

/// Turns the retries of `object_store` off.
pub(super) fn no_retries() -> RetryConfig {
    RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    }
}

/// Returns the encoded value of a parameter in the query of a request.
pub(super) fn parameter<'a>(request: &'a HttpRequest, wanted: &str) -> Option<&'a str> {
    let mut parameters = request.uri().query()?.split('&');

    parameters.find_map(|parameter| {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        (name == wanted).then_some(value)
    })
}

/// Returns whether a request to S3 or GCS sets the properties of a new object. The parts of an
/// upload must not repeat them.
pub(super) fn creates_object(request: &HttpRequest) -> bool {
    match *request.method() {
        Method::PUT => parameter(request, "uploadId").is_none(),
        Method::POST => parameter(request, "uploads").is_some(),
        _ => false,
    }
}

/// Returns whether a request to S3 or Azure creates an object only if its name is free. The writer
/// reads such an object back, so it must not go to an archive class, which cannot be read.
pub(super) fn is_conditional_put(request: &HttpRequest) -> bool {
    request.headers().contains_key(IF_NONE_MATCH)
}

/// Returns the text of the first element `name` in an XML document.
pub(super) fn xml_text<'a>(document: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = document.split_once(&format!("<{name}>"))?;
    let (text, _) = rest.split_once('<')?;

    Some(text.trim())
}

/// The headers that the options of a provider add to requests.
#[async_trait]
pub(super) trait ExtraHeaders: Send + Sync + 'static {
    /// Adds the headers that apply to `request`, and signs it again if its signature covers them.
    async fn add_to(&self, request: &mut HttpRequest) -> object_store::Result<()>;
}

/// A response whose status is not a success.
#[derive(Debug)]
pub(super) struct Rejection {
    pub(super) status: StatusCode,
    /// The error code, such as `SlowDown`. Empty if the response has none.
    pub(super) code: String,
    /// The region of the bucket, if S3 has named it.
    pub(super) region: Option<String>,
    /// The start of the body, without the credentials of the request.
    body: String,
}

impl fmt::Display for Rejection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.status)?;

        // These are the statuses of a request that was sent to, or signed for, the wrong region.
        if let Some(region) = &self.region
            && matches!(
                self.status,
                StatusCode::MOVED_PERMANENTLY | StatusCode::BAD_REQUEST
            )
        {
            write!(formatter, " (the bucket is in the region {region})")?;
        }
        match (self.body.as_str(), self.code.as_str()) {
            ("", "") => Ok(()),
            ("", details) | (details, _) => write!(formatter, ": {details}"),
        }
    }
}

impl std::error::Error for Rejection {}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

impl Rejection {
    /// Returns whether a conditional put has found its name taken.
    pub(super) fn says_object_exists(&self) -> bool {
        let is_condition_false = matches!(
            self.status,
            StatusCode::PRECONDITION_FAILED | StatusCode::NOT_MODIFIED
        );

        is_condition_false || self.code == "BlobAlreadyExists"
    }

    /// Returns whether the server lacks a feature of the request.
    pub(super) fn says_not_implemented(&self) -> bool {
        self.status == StatusCode::NOT_IMPLEMENTED || self.code == "NotImplemented"
    }

    async fn of(response: HttpResponse, secrets: &[String]) -> Rejection {
        let (head, body) = response.into_parts();

        // The status alone is enough if the body is lost.
        let body = body.bytes().await.unwrap_or_default();
        let body = String::from_utf8_lossy(&body);

        let code = header_text(&head.headers, "x-ms-error-code").or(xml_text(&body, "Code"));
        let region = header_text(&head.headers, "x-amz-bucket-region");

        let redacted = redact(&body, secrets);
        let one_line = Vec::from_iter(redacted.split_whitespace()).join(" ");

        Rejection {
            status: head.status,
            code: code.unwrap_or_default().to_owned(),
            region: region.map(str::to_owned),
            body: one_line.chars().take(QUOTED_CHARS_MAX).collect(),
        }
    }
}

/// Returns the credentials in a request. They may be the store's own, and S3 quotes them when it
/// rejects a signature, so they would reach the client of the store.
fn secrets_of(request: &HttpRequest) -> Vec<String> {
    let header = |name: &str| header_text(request.headers(), name);
    let mut secrets = Vec::from_iter(SECRET_HEADERS.into_iter().filter_map(header));

    let authorization = header("authorization").unwrap_or_default();
    secrets.extend(authorization.strip_prefix("Bearer "));

    // S3: `AWS4-HMAC-SHA256 Credential=ACCESS_KEY/DATE/...`
    if let Some((_, scope)) = authorization.split_once("Credential=") {
        secrets.extend(scope.split('/').next());
    }

    let mut secrets = Vec::from_iter(secrets.into_iter().map(str::to_owned));

    // Azure: the signature of a shared access signature.
    if let Some(signature) = parameter(request, "sig") {
        secrets.push(signature.to_owned());
        secrets.push(percent_decode_str(signature).decode_utf8_lossy().into());
    }
    secrets
}

/// A page of a listing that is not the last, and does not say how to get the next.
#[derive(Debug, thiserror::Error)]
#[error(
    "the server has cut the listing short without a continuation token; it must support ListObjectsV2"
)]
pub(super) struct CutListing;

/// Fails for a page of S3 or GCS that `object_store` would wrongly take for the last one. That
/// crate ignores `IsTruncated`, and a server that pages only with markers sends no token.
async fn reject_cut_listing(response: HttpResponse) -> Result<HttpResponse, HttpError> {
    let (head, body) = response.into_parts();
    let body = body.bytes().await?;

    let document = String::from_utf8_lossy(&body);
    let is_truncated = xml_text(&document, "IsTruncated") == Some("true");
    let token = xml_text(&document, "NextContinuationToken").unwrap_or_default();
    if is_truncated && token.is_empty() {
        return Err(HttpError::new(HttpErrorKind::Unknown, CutListing));
    }

    Ok(HttpResponse::from_parts(head, body.into()))
}

/// Creates the HTTP clients of one bucket.
#[derive(Clone, Default)]
pub(super) struct Connector {
    headers: Option<Arc<dyn ExtraHeaders>>,
}

impl Connector {
    pub(super) fn adding(headers: impl ExtraHeaders) -> Connector {
        Connector {
            headers: Some(Arc::new(headers)),
        }
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Transport {
            client: ReqwestConnector::default().connect(options)?,
            connector: self.clone(),
        }))
    }
}

#[derive(Debug)]
struct Transport {
    client: HttpClient,
    connector: Connector,
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(headers) = &self.connector.headers {
            let added = headers.add_to(&mut request).await;
            added.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        }

        let secrets = secrets_of(&request);
        let is_listing = parameter(&request, "list-type").is_some();

        let response = self.client.execute(request).await?;
        if !response.status().is_success() {
            let rejection = Rejection::of(response, &secrets).await;
            return Err(HttpError::new(HttpErrorKind::Unknown, rejection));
        }

        if is_listing {
            return reject_cut_listing(response).await;
        }
        Ok(response)
    }
}
