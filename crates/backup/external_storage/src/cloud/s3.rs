//! Amazon S3, and servers with its protocol.
//!
//! An option that a request leaves empty comes from AWS's variables, or else from the profile.
//! Without keys from any of these, the client uses web identity, the credentials of the container,
//! or those of the instance, in this order.

mod assume_role;
mod detect;
mod profile;

use std::sync::Arc;

use async_trait::async_trait;
use http::HeaderMap;
use kvproto_messages::brpb::S3;
use object_store::aws::{
    AmazonS3Builder, AmazonS3ConfigKey, AwsAuthorizer, AwsCredential, AwsCredentialProvider,
    Checksum,
};
use object_store::client::HttpRequest;
use object_store::{Certificate, ClientOptions, StaticCredentialProvider};

use self::assume_role::AssumeRole;
pub(crate) use self::detect::detect;
use self::profile::Profile;
use super::options::{check_endpoint, check_name, check_text, headers_of, invalid_options};
use super::transport::{self, Connector, ExtraHeaders};
use super::{Bucket, credentials};
use crate::environment::{Environment, fill};
use crate::{Error, Result};

const DEFAULT_REGION: &str = "us-east-1";

const STORAGE_CLASS_HEADER: &str = "x-amz-storage-class";
/// The objects of these classes must be restored before they can be read.
const ARCHIVE_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

/// The sources of credentials that come before the instance, in their order: the variable that
/// selects each, and those that it needs besides.
const MACHINE_SOURCES: [(&str, &[&str]); 3] = [
    ("AWS_WEB_IDENTITY_TOKEN_FILE", &["AWS_ROLE_ARN"]),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", &[]),
    (
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        &["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
    ),
];

/// Fills in the options that `config` leaves empty, and checks the result.
pub(crate) fn complete(config: &mut S3, environment: &Environment) -> Result<()> {
    let profile = Profile::select(config, environment);
    if config.access_key.is_empty() {
        fill_keys(config, environment, &profile)?;
    }
    config.clear_profile();

    let region = environment.first_of(&["AWS_REGION", "AWS_DEFAULT_REGION"]);
    fill(&mut config.region, region.or(profile.get("region")));

    let endpoint =
        environment.first_of(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]);
    fill(
        &mut config.endpoint,
        endpoint.or(profile.get("endpoint_url")),
    );

    check_name("S3 bucket name", &config.bucket)?;
    check_name("S3 region", region_of(config))?;
    check_text("access-key", &config.access_key)?;
    check_text("session-token", &config.session_token)?;
    check_text("sse-kms-key-id", &config.sse_kms_key_id)?;
    bucket_url(config).map(drop)
}

/// Takes the keys from the variables or the profile, in the order of AWS's own tools.
fn fill_keys(config: &mut S3, environment: &Environment, profile: &Profile) -> Result<()> {
    if config.profile.is_empty() {
        if let Some(access_key) = environment.get("AWS_ACCESS_KEY_ID") {
            let variable = |name| environment.get(name).unwrap_or_default().to_owned();

            config.access_key = access_key.to_owned();
            config.secret_access_key = variable("AWS_SECRET_ACCESS_KEY");
            config.session_token = variable("AWS_SESSION_TOKEN");
            return Ok(());
        }
        if environment.get("AWS_WEB_IDENTITY_TOKEN_FILE").is_some() {
            return Ok(());
        }
    }
    profile.fill_credentials(config)
}

fn region_of(config: &S3) -> &str {
    match config.get_region() {
        "" => DEFAULT_REGION,
        region => region,
    }
}

/// Returns the URL below which the objects of the bucket are.
fn bucket_url(config: &S3) -> Result<String> {
    let endpoint = match config.endpoint.trim_end_matches('/') {
        "" => format!("https://s3.{}.amazonaws.com", region_of(config)),
        endpoint => endpoint.to_owned(),
    };
    check_endpoint(&endpoint)?;

    let bucket = &config.bucket;
    if config.force_path_style {
        return Ok(format!("{endpoint}/{bucket}"));
    }

    // Otherwise the path could pass for an allowed bucket, on a host that is not allowed.
    let (scheme, host) = endpoint.split_once("://").unwrap_or_default();
    if host.contains('/') {
        let text = "an endpoint with a path needs force-path-style=true";
        return Err(Error::Invalid(text.to_owned()));
    }

    let url = format!("{scheme}://{bucket}.{host}");
    check_endpoint(&url).map(|()| url)
}

/// Returns the options of a client for `url`, which trusts the authorities in `AWS_CA_BUNDLE` too.
fn client_options(url: &str, environment: &Environment) -> Result<ClientOptions> {
    let options = transport::client_options(url);
    let Some(path) = environment.get("AWS_CA_BUNDLE") else {
        return Ok(options);
    };
    if url.starts_with("http://") {
        return Ok(options);
    }

    let unreadable = |error| Error::Invalid(format!("failed to read AWS_CA_BUNDLE: {error}"));
    let pem = std::fs::read(path).map_err(unreadable)?;
    let certificates = Certificate::from_pem_bundle(&pem).map_err(invalid_options)?;

    Ok(certificates
        .into_iter()
        .fold(options, ClientOptions::with_root_certificate))
}

/// Returns a builder for the bucket, with the settings that `object_store` takes from variables.
fn builder(config: &S3, environment: &Environment) -> Result<AmazonS3Builder> {
    let url = bucket_url(config)?;
    let mut builder =
        AmazonS3Builder::new().with_client_options(client_options(&url, environment)?);

    for (key, value) in environment.settings("AWS_") {
        builder = builder.with_config(key, value);
    }

    // For a virtual host, `object_store` takes the endpoint as the URL of the bucket.
    Ok(builder
        .with_allow_http(url.starts_with("http://"))
        .with_config(AmazonS3ConfigKey::S3Endpoint, url)
        .with_virtual_hosted_style_request(true)
        .with_bucket_name(&config.bucket)
        .with_region(region_of(config)))
}

/// Returns the credentials with which requests are signed.
fn credentials_of(config: &S3, environment: &Environment) -> Result<AwsCredentialProvider> {
    let source = match (config.get_access_key(), config.get_secret_access_key()) {
        ("", _) => machine_credentials(config, environment)?,
        (_, "") => {
            let text = "the S3 access key has no secret access key";
            return Err(Error::Invalid(text.to_owned()));
        }
        (key_id, secret_key) => Arc::new(StaticCredentialProvider::new(AwsCredential {
            key_id: key_id.to_owned(),
            secret_key: secret_key.to_owned(),
            token: Some(config.session_token.clone()).filter(|token| !token.is_empty()),
        })),
    };

    match config.get_role_arn() {
        "" => Ok(source),
        _ => Ok(Arc::new(AssumeRole::new(source, config, environment)?)),
    }
}

/// Fails if the client would ask the instance metadata address against the user's wish.
fn check_machine_source(environment: &Environment) -> Result<()> {
    for (selector, needed) in MACHINE_SOURCES {
        if environment.get(selector).is_some() {
            return credentials::require_variables(environment, selector, needed);
        }
    }

    let is_metadata_disabled = environment
        .get("AWS_EC2_METADATA_DISABLED")
        .is_some_and(|value| value.eq_ignore_ascii_case("true"));
    if is_metadata_disabled {
        let text = "no S3 credentials were given, and AWS_EC2_METADATA_DISABLED is set";
        return Err(Error::PermissionDenied(text.to_owned()));
    }
    Ok(())
}

/// Returns the credentials of the web identity, the container or the instance.
fn machine_credentials(config: &S3, environment: &Environment) -> Result<AwsCredentialProvider> {
    check_machine_source(environment)?;

    let builder = builder(config, environment)?.with_retry(credentials::few_retries());
    let client = builder.build().map_err(invalid_options)?;

    Ok(credentials::classifying(client.credentials()))
}

/// Builds the client for options that [`complete`] has accepted.
pub(crate) fn connect(config: &S3, environment: &Environment) -> Result<Bucket> {
    let credentials = credentials_of(config, environment)?;
    let headers = ObjectHeaders {
        headers: headers_of(&[
            ("x-amz-acl", &config.acl),
            (STORAGE_CLASS_HEADER, &config.storage_class),
        ])?,
        has_archive_class: ARCHIVE_CLASSES.contains(&config.get_storage_class()),
        credentials: credentials.clone(),
        region: region_of(config).to_owned(),
    };

    // Some providers lack the request that deletes many objects.
    let mut builder = builder(config, environment)?
        .with_credentials(credentials)
        .with_http_connector(Connector::adding(headers))
        .with_retry(transport::no_retries())
        .with_disable_bulk_delete(true);

    let encryption = [
        ("aws_server_side_encryption", &config.sse),
        ("aws_sse_kms_key_id", &config.sse_kms_key_id),
    ];
    for (key, value) in encryption.iter().filter(|(_, value)| !value.is_empty()) {
        builder = builder.with_config(key.parse().map_err(invalid_options)?, *value);
    }

    // A bucket with object lock rejects an upload without a checksum.
    if config.object_lock_enabled {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }

    let client = builder.build().map_err(invalid_options)?;
    let secrets = [
        config.get_access_key(),
        config.get_secret_access_key(),
        config.get_session_token(),
    ];

    Ok(Bucket::new(client, &secrets))
}

/// The headers of a new object.
struct ObjectHeaders {
    headers: HeaderMap,
    has_archive_class: bool,
    credentials: AwsCredentialProvider,
    region: String,
}

#[async_trait]
impl ExtraHeaders for ObjectHeaders {
    async fn add_to(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        if self.headers.is_empty() || !transport::creates_object(request) {
            return Ok(());
        }

        request.headers_mut().extend(self.headers.clone());
        if self.has_archive_class && transport::is_conditional_put(request) {
            request.headers_mut().remove(STORAGE_CLASS_HEADER);
        }

        // The request is unsigned if the environment has turned signatures off.
        let Some(body_hash) = request.headers().get("x-amz-content-sha256") else {
            return Ok(());
        };
        // The header is `UNSIGNED-PAYLOAD` if the signature does not cover the body.
        let body_hash = hex::decode(body_hash).ok();

        let credential = self.credentials.get_credential().await?;
        AwsAuthorizer::new(&credential, "s3", &self.region)
            .with_sign_payload(body_hash.is_some())
            .try_authorize(request, body_hash.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    const FULL_URI: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
    const TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
    const WEB_IDENTITY: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
    const NO_METADATA: &str = "AWS_EC2_METADATA_DISABLED";

    /// The decision builds no client, so nothing is asked for credentials.
    #[test_case(&[], true; "instance")]
    #[test_case(&[NO_METADATA], false; "no source")]
    #[test_case(&[FULL_URI], false; "container without a token")]
    #[test_case(&[FULL_URI, NO_METADATA], false; "container without a token or an instance")]
    #[test_case(&[FULL_URI, TOKEN_FILE, NO_METADATA], true; "container")]
    #[test_case(&[WEB_IDENTITY], false; "web identity without a role")]
    #[test_case(&[WEB_IDENTITY, "AWS_ROLE_ARN", NO_METADATA], true; "web identity")]
    fn incomplete_source_does_not_fall_back_to_the_instance(variables: &[&str], is_usable: bool) {
        let environment: Environment = variables.iter().map(|name| (*name, "true")).collect();

        assert_eq!(check_machine_source(&environment).is_ok(), is_usable);
    }
}
