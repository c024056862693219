//! Google Cloud Storage, through its XML API.
//!
//! Without a key in the request or in `GOOGLE_APPLICATION_CREDENTIALS`, the client uses the login
//! of `gcloud`, or else the service account of the machine.

use async_trait::async_trait;
use http::HeaderMap;
use kvproto_messages::brpb::GCS;
use object_store::client::HttpRequest;
use object_store::gcp::GoogleCloudStorageBuilder;

use super::options::{check_endpoint, check_name, headers_of, invalid_options};
use super::transport::{self, Connector, ExtraHeaders};
use super::{Bucket, credentials};
use crate::environment::{Environment, fill};
use crate::{Error, Result};

const DEFAULT_ENDPOINT: &str = "https://storage.googleapis.com";
const KEY_FILE_VARIABLE: &str = "GOOGLE_APPLICATION_CREDENTIALS";

/// Returns the endpoint of the XML API, which is empty for Google's own. BR uses the JSON API, and
/// so has the path of that API in its endpoint.
pub(crate) fn endpoint_of(config: &GCS) -> &str {
    let endpoint = config.endpoint.trim_end_matches('/');

    match endpoint.trim_end_matches("/storage/v1") {
        DEFAULT_ENDPOINT => "",
        endpoint => endpoint,
    }
}

fn is_service_account_key(json: &str) -> bool {
    let key = serde_json::from_str::<serde_json::Value>(json);

    key.is_ok_and(|key| key["type"] == "service_account")
}

/// Fills in the options that `config` leaves empty, and checks the result.
pub(crate) fn complete(config: &mut GCS, environment: &Environment) -> Result<()> {
    fill(&mut config.endpoint, environment.get("GOOGLE_BASE_URL"));

    if config.credentials_blob.is_empty()
        && let Some(path) = environment.get(KEY_FILE_VARIABLE)
    {
        let unreadable =
            |error| Error::Invalid(format!("failed to read {KEY_FILE_VARIABLE}: {error}"));
        let json = std::fs::read_to_string(path).map_err(unreadable)?;

        // The login of a user stays on its machine.
        if is_service_account_key(&json) {
            config.credentials_blob = json;
        }
    }

    check_name("GCS bucket name", &config.bucket)?;
    match endpoint_of(config) {
        "" => Ok(()),
        endpoint => check_endpoint(endpoint),
    }
}

/// Builds the client for options that [`complete`] has accepted.
pub(crate) fn connect(config: &GCS, environment: &Environment) -> Result<Bucket> {
    let endpoint = match endpoint_of(config) {
        "" => DEFAULT_ENDPOINT,
        endpoint => endpoint,
    };

    // The endpoint is always set, because a key could name one that is not allowed.
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_base_url(endpoint)
        .with_bucket_name(&config.bucket)
        .with_client_options(transport::client_options(endpoint));

    // All other requests use the XML API. A bulk delete needs the JSON API, which an endpoint may
    // lack.
    builder = builder.with_disable_bulk_delete(true);

    if is_service_account_key(&config.credentials_blob) {
        builder = builder.with_service_account_key(&config.credentials_blob);
    } else if !config.credentials_blob.is_empty() {
        // Other kinds of credentials name files to read and URLs to call.
        let text = "the GCS credentials must be the JSON key of a service account";
        return Err(Error::Invalid(text.to_owned()));
    } else if let Some(path) = environment.get(KEY_FILE_VARIABLE) {
        builder = builder.with_application_credentials(path);
    }

    // Only a client gives access to the credentials that `object_store` has chosen.
    let chooser = builder.clone().with_retry(credentials::few_retries());
    let chooser = chooser.build().map_err(invalid_options)?;

    let headers = headers_of(&[
        ("x-goog-acl", &acl_header(&config.predefined_acl)),
        ("x-goog-storage-class", &config.storage_class),
    ])?;
    let builder = builder
        .with_credentials(credentials::classifying(chooser.credentials()))
        .with_http_connector(Connector::adding(ObjectHeaders(headers)))
        .with_retry(transport::no_retries());

    Ok(Bucket::new(builder.build().map_err(invalid_options)?, &[]))
}

/// Converts the name of an ACL from the JSON API to the XML API: "publicRead" is "public-read".
fn acl_header(name: &str) -> String {
    let mut header = String::new();

    for character in name.chars() {
        if character.is_ascii_uppercase() {
            header.push('-');
        }
        header.push(character.to_ascii_lowercase());
    }
    header
}

/// The headers of a new object.
struct ObjectHeaders(HeaderMap);

#[async_trait]
impl ExtraHeaders for ObjectHeaders {
    async fn add_to(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        if transport::creates_object(request) {
            request.headers_mut().extend(self.0.clone());
        }
        Ok(())
    }
}
