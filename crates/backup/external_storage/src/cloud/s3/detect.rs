//! Asks S3 for the region of a bucket and whether it has object lock. The client of a job does this
//! once, as BR does, and passes the results to the stores.

use std::time::Duration;

use http::Method;
use kvproto_messages::brpb::S3;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpConnector as _, HttpRequestBody};

use super::{bucket_url, client_options, credentials_of, region_of};
use crate::cloud::call;
use crate::cloud::failure::{find_cause, wrap};
use crate::cloud::options::{check_name, invalid_options};
use crate::cloud::transport::{Connector, Rejection, xml_text};
use crate::environment::Environment;
use crate::retry::Retry;
use crate::{Error, Result};

/// A server that does not know object lock may respond with a status that looks transient.
const OBJECT_LOCK_RETRY_TIME: Duration = Duration::from_secs(10);

/// Corrects the region of a completed `config`, and turns on `object_lock_enabled` if it is needed.
///
/// Fails only if the server is unavailable: the credentials need not allow either request.
pub(crate) fn detect(config: &mut S3, environment: &Environment, retry: &Retry) -> Result<()> {
    let url = bucket_url(config)?;
    let client = Connector::default().connect(&client_options(&url, environment)?);
    let probe = Probe {
        client: client.map_err(invalid_options)?,
        credentials: credentials_of(config, environment)?,
    };
    let action = format!("failed to reach {url}");
    let secrets = [config.secret_access_key.clone()];

    match call(retry, &action, &secrets, || {
        probe.other_region(config, &url)
    }) {
        Ok(Some(region)) => config.region = region,
        Err(error @ (Error::Unavailable(_) | Error::Stopped(_))) => return Err(error),
        Ok(None) | Err(_) => {}
    }

    // The host of the bucket depends on its region.
    let url = format!("{}?object-lock=", bucket_url(config)?);
    let retry = retry.at_most(OBJECT_LOCK_RETRY_TIME);
    let document = call(&retry, &action, &secrets, || {
        probe.send(Method::GET, config, &url)
    });

    let document = document.unwrap_or_default();
    config.object_lock_enabled |= xml_text(&document, "ObjectLockEnabled") == Some("Enabled");
    Ok(())
}

struct Probe {
    client: HttpClient,
    credentials: AwsCredentialProvider,
}

impl Probe {
    /// Sends a signed request without a body, and returns the body of the response.
    async fn send(&self, method: Method, config: &S3, url: &str) -> object_store::Result<String> {
        let request = http::Request::builder().method(method).uri(url);
        let mut request = request.body(HttpRequestBody::empty()).map_err(wrap)?;

        let credential = self.credentials.get_credential().await?;
        AwsAuthorizer::new(&credential, "s3", region_of(config))
            .try_authorize(&mut request, None)?;

        let response = self.client.execute(request).await.map_err(wrap)?;
        let body = response.into_body().bytes().await.map_err(wrap)?;

        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    /// Returns the region that S3 names when it rejects a HEAD of the bucket, if it differs.
    async fn other_region(&self, config: &S3, url: &str) -> object_store::Result<Option<String>> {
        let Err(error) = self.send(Method::HEAD, config, url).await else {
            return Ok(None);
        };

        let named = find_cause::<Rejection>(&error).and_then(|rejection| rejection.region.clone());
        match named {
            Some(region)
                if region != region_of(config) && check_name("region", &region).is_ok() =>
            {
                Ok(Some(region))
            }
            _ => Err(error),
        }
    }
}
