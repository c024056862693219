//! Azure Blob Storage.
//!
//! Without a shared access signature (SAS) or an account key, the client uses the workload
//! identity, the client secret or the managed identity of its machine, in this order.

use async_trait::async_trait;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderMap, Method};
use kvproto_messages::brpb::{AzureBlobStorage, AzureCustomerKey};
use object_store::azure::{
    AzureAuthorizer, AzureConfigKey, AzureCredential, AzureCredentialProvider,
    MicrosoftAzureBuilder,
};
use object_store::client::{HttpClient, HttpConnector as _, HttpRequest, HttpRequestBody};
use object_store::path::Path;

use super::failure::wrap;
use super::options::{check_endpoint, check_name, check_text, headers_of, invalid_options};
use super::transport::{self, Connector, ExtraHeaders};
use super::{Bucket, credentials};
use crate::environment::{Environment, fill};
use crate::{Error, Result, sha256};

/// The variables that describe the identity of the machine.
const IDENTITY_VARIABLES: [(&str, AzureConfigKey); 6] = [
    ("AZURE_AUTHORITY_HOST", AzureConfigKey::AuthorityHost),
    ("AZURE_CLIENT_ID", AzureConfigKey::ClientId),
    ("AZURE_CLIENT_SECRET", AzureConfigKey::ClientSecret),
    (
        "AZURE_FEDERATED_TOKEN_FILE",
        AzureConfigKey::FederatedTokenFile,
    ),
    ("AZURE_TENANT_ID", AzureConfigKey::AuthorityId),
    ("IDENTITY_ENDPOINT", AzureConfigKey::MsiEndpoint),
];

const ACCESS_TIERS: [&str; 4] = ["Hot", "Cool", "Cold", "Archive"];

/// Returns the endpoint that Azure has for the account.
pub(crate) fn default_endpoint(config: &AzureBlobStorage) -> String {
    format!("https://{}.blob.core.windows.net", config.account_name)
}

/// Returns the URL of the account, which is empty if `config` names none.
pub(crate) fn endpoint_of(config: &AzureBlobStorage) -> String {
    match config.endpoint.trim_end_matches('/') {
        "" if !config.account_name.is_empty() => default_endpoint(config),
        endpoint => endpoint.to_owned(),
    }
}

pub(crate) fn has_credentials(config: &AzureBlobStorage) -> bool {
    !config.shared_key.is_empty() || !config.access_sig.is_empty()
}

/// Encodes a customer-provided encryption key as BR does.
pub(crate) fn customer_key(key: &str) -> AzureCustomerKey {
    let mut message = AzureCustomerKey::default();
    message.set_encryption_key(BASE64_STANDARD.encode(key));
    message.set_encryption_key_sha256(BASE64_STANDARD.encode(sha256(key.as_bytes())));

    message
}

/// Fills in the options that `config` leaves empty, and checks the result.
pub(crate) fn complete(config: &mut AzureBlobStorage, environment: &Environment) -> Result<()> {
    let own_account = environment.get("AZURE_STORAGE_ACCOUNT");
    fill(&mut config.account_name, own_account);

    // The other variables belong to that account.
    if own_account.is_none_or(|account| account == config.account_name) {
        fill(
            &mut config.endpoint,
            environment.get("AZURE_STORAGE_ENDPOINT"),
        );

        // As in BR, a client secret comes before a key in the environment.
        if !has_credentials(config) && environment.get("AZURE_CLIENT_SECRET").is_none() {
            fill(&mut config.shared_key, environment.get("AZURE_STORAGE_KEY"));
            fill(
                &mut config.access_sig,
                environment.get("AZURE_STORAGE_SAS_TOKEN"),
            );
        }
    }

    if config.account_name.is_empty() {
        let text = "Azure needs the option account-name, or the variable AZURE_STORAGE_ACCOUNT";
        return Err(Error::Invalid(text.to_owned()));
    }
    check_name("Azure account name", &config.account_name)?;
    check_name("Azure container name", &config.bucket)?;
    check_text("sas-token", &config.access_sig)?;
    check_endpoint(&endpoint_of(config))
}

/// Fails if the client would use the managed identity in place of the one that the variables name.
fn check_identity(environment: &Environment) -> Result<()> {
    for selector in ["AZURE_FEDERATED_TOKEN_FILE", "AZURE_CLIENT_SECRET"] {
        if environment.get(selector).is_some() {
            let needed = ["AZURE_CLIENT_ID", "AZURE_TENANT_ID"];
            credentials::require_variables(environment, selector, &needed)?;
        }
    }
    Ok(())
}

/// Builds the client for options that [`complete`] has accepted.
pub(crate) fn connect(config: &AzureBlobStorage, environment: &Environment) -> Result<Bucket> {
    let endpoint = endpoint_of(config);
    let mut builder = MicrosoftAzureBuilder::new()
        .with_client_options(transport::client_options(&endpoint))
        .with_endpoint(endpoint.clone())
        .with_account(&config.account_name)
        .with_container_name(&config.bucket);

    if !config.access_sig.is_empty() {
        builder = builder.with_config(AzureConfigKey::SasKey, &config.access_sig);
    } else if !config.shared_key.is_empty() {
        builder = builder.with_access_key(&config.shared_key);
    } else {
        check_identity(environment)?;

        for (variable, key) in IDENTITY_VARIABLES {
            if let Some(value) = environment.get(variable) {
                builder = builder.with_config(key, value);
            }
        }
    }

    let customer_key = config.get_encryption_key().get_encryption_key();
    if !customer_key.is_empty() {
        builder = builder.with_encryption_key(customer_key);
    }

    // Only a client gives access to the credentials that `object_store` has chosen.
    let chooser = builder.clone().with_retry(credentials::few_retries());
    let chooser = chooser.build().map_err(invalid_options)?;
    let credentials = credentials::classifying(chooser.credentials());

    let is_tier = |tier: &&str| tier.eq_ignore_ascii_case(&config.storage_class);
    let tier = ACCESS_TIERS.into_iter().find(is_tier);
    let headers = BlobHeaders {
        of_blob: headers_of(&[("x-ms-access-tier", tier.unwrap_or(&config.storage_class))])?,
        has_archive_tier: tier == Some("Archive"),
        of_write: headers_of(&[("x-ms-encryption-scope", &config.encryption_scope)])?,
        credentials: credentials.clone(),
        account: config.account_name.clone(),
    };

    let http_client = Connector::default().connect(&transport::client_options(&endpoint));
    let deleter = Deleter {
        client: http_client.map_err(invalid_options)?,
        container_url: format!("{endpoint}/{}", config.bucket),
        credentials: credentials.clone(),
        account: config.account_name.clone(),
    };

    let builder = builder
        .with_credentials(credentials)
        .with_http_connector(Connector::adding(headers))
        .with_retry(transport::no_retries());

    let client = builder.build().map_err(invalid_options)?;
    Ok(Bucket {
        azure_deleter: Some(deleter),
        ..Bucket::new(client, &[&config.shared_key])
    })
}

/// Sends `Delete Blob`. `object_store` deletes only with `Blob Batch`, which fails on some servers.
pub(super) struct Deleter {
    client: HttpClient,
    container_url: String,
    credentials: AzureCredentialProvider,
    account: String,
}

impl Deleter {
    pub(super) async fn delete(&self, path: &Path) -> object_store::Result<()> {
        let mut url = reqwest::Url::parse(&self.container_url).map_err(wrap)?;
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.extend(path.parts());
        }

        let request = http::Request::delete(url.as_str()).body(HttpRequestBody::empty());
        let mut request = request.map_err(wrap)?;
        let credential = self.credentials.get_credential().await?;
        AzureAuthorizer::new(&credential, &self.account).try_authorize(&mut request)?;

        self.client.execute(request).await.map_err(wrap)?;
        Ok(())
    }
}

struct BlobHeaders {
    /// The headers of the request that makes a blob visible.
    of_blob: HeaderMap,
    /// Whether those put the blob into the tier that cannot be read.
    has_archive_tier: bool,
    /// The headers of that request and of each block.
    of_write: HeaderMap,
    credentials: AzureCredentialProvider,
    account: String,
}

#[async_trait]
impl ExtraHeaders for BlobHeaders {
    async fn add_to(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        if request.method() != Method::PUT {
            return Ok(());
        }

        let is_block = transport::parameter(request, "comp") == Some("block");
        let keeps_default_tier = self.has_archive_tier && transport::is_conditional_put(request);

        let mut headers = self.of_write.clone();
        if !is_block && !keeps_default_tier {
            headers.extend(self.of_blob.clone());
        }
        if headers.is_empty() {
            return Ok(());
        }
        request.headers_mut().extend(headers);

        // Only the signature with an account key covers the headers.
        let credential = self.credentials.get_credential().await?;
        if matches!(*credential, AzureCredential::AccessKey(_)) {
            request.headers_mut().remove(AUTHORIZATION);
            AzureAuthorizer::new(&credential, &self.account).try_authorize(request)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The decision builds no client, so nothing is asked for credentials.
    #[test]
    fn incomplete_identity_does_not_fall_back_to_the_managed_one() {
        let check = |variables: &[&str]| {
            let environment: Environment = variables.iter().map(|name| (*name, "set")).collect();
            check_identity(&environment)
        };

        assert!(check(&["AZURE_CLIENT_ID"]).is_ok());
        assert!(check(&["AZURE_CLIENT_ID", "AZURE_CLIENT_SECRET"]).is_err());
        assert!(check(&["AZURE_CLIENT_ID", "AZURE_CLIENT_SECRET", "AZURE_TENANT_ID"]).is_ok());
    }
}
