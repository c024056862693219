//! The temporary credentials of an IAM role, from `AssumeRole` of AWS's token service (STS).

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::header::CONTENT_TYPE;
use kvproto_messages::brpb::S3;
use object_store::CredentialProvider;
use object_store::aws::{AwsAuthorizer, AwsCredential, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpConnector as _};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use runtime::{Clock, Instant};
use tokio::sync::Mutex;

use super::{client_options, region_of};
use crate::Result;
use crate::cloud::failure::wrap;
use crate::cloud::options::{check_endpoint, check_text, invalid_options};
use crate::cloud::transport::{Connector, xml_text};
use crate::environment::Environment;

/// Every role allows a session of this length.
const SESSION_TIME: Duration = Duration::from_secs(3600);
const RENEWED_AFTER: Duration = Duration::from_secs(SESSION_TIME.as_secs() / 2);
/// The name of the session in AWS's audit log.
const SESSION_NAME: &str = "tikv-backup";

pub(super) struct AssumeRole {
    /// The credentials that may assume the role.
    source: AwsCredentialProvider,
    client: HttpClient,
    endpoint: String,
    region: String,
    /// The body of the request.
    form: String,
    clock: Clock,
    /// Locked during a request, so that concurrent callers share its result.
    session: Mutex<Option<Session>>,
}

struct Session {
    credential: Arc<AwsCredential>,
    renew_at: Instant,
}

impl AssumeRole {
    pub(super) fn new(
        source: AwsCredentialProvider,
        config: &S3,
        environment: &Environment,
    ) -> Result<AssumeRole> {
        // A request cannot choose this endpoint: the list of allowed storages does not cover it.
        let region = region_of(config);
        let endpoint = match environment.first_of(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"]) {
            Some(endpoint) => endpoint.to_owned(),
            None => format!("https://sts.{region}.amazonaws.com"),
        };
        check_endpoint(&endpoint)?;

        let mut form = format!(
            "Action=AssumeRole&Version=2011-06-15&RoleSessionName={SESSION_NAME}\
             &DurationSeconds={}",
            SESSION_TIME.as_secs()
        );
        let fields = [
            ("RoleArn", &config.role_arn),
            ("ExternalId", &config.external_id),
        ];
        for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
            form += &format!("&{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC));
        }

        let client = Connector::default().connect(&client_options(&endpoint, environment)?);
        Ok(AssumeRole {
            source,
            client: client.map_err(invalid_options)?,
            endpoint,
            region: region.to_owned(),
            form,
            clock: Clock::system(),
            session: Mutex::default(),
        })
    }

    async fn request_credential(&self) -> object_store::Result<AwsCredential> {
        let mut request = http::Request::post(&self.endpoint)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(self.form.clone().into())
            .map_err(wrap)?;

        let source = self.source.get_credential().await?;
        AwsAuthorizer::new(&source, "sts", &self.region).try_authorize(&mut request, None)?;

        let response = self.client.execute(request).await.map_err(wrap)?;
        let document = response.into_body().bytes().await.map_err(wrap)?;
        let document = String::from_utf8_lossy(&document);

        let field = |name: &str| match xml_text(&document, name) {
            Some(text) if check_text(name, text).is_ok() => Ok(text.to_owned()),
            _ => Err(wrap(format!("the response to AssumeRole has no {name}"))),
        };
        Ok(AwsCredential {
            key_id: field("AccessKeyId")?,
            secret_key: field("SecretAccessKey")?,
            token: Some(field("SessionToken")?),
        })
    }
}

impl fmt::Debug for AssumeRole {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("AssumeRole").finish_non_exhaustive()
    }
}

#[async_trait]
impl CredentialProvider for AssumeRole {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut session = self.session.lock().await;
        let now = self.clock.now();

        if let Some(session) = &*session
            && now < session.renew_at
        {
            return Ok(session.credential.clone());
        }

        let credential = Arc::new(self.request_credential().await?);
        *session = Some(Session {
            credential: credential.clone(),
            renew_at: now + RENEWED_AFTER,
        });
        Ok(credential)
    }
}

#[cfg(test)]
mod tests {
    use object_store::StaticCredentialProvider;
    use runtime::VirtualClock;
    use test_tools::object_server::{ObjectServer, Response};

    use super::*;

    #[test]
    fn session_is_renewed_before_it_expires() {
        let server = ObjectServer::start();
        let document = "<AccessKeyId>a</><SecretAccessKey>b</><SessionToken>c</>";
        server.set_fault(|_| Some(Response::new(200, document.as_bytes())));

        let source = Arc::new(StaticCredentialProvider::new(AwsCredential {
            key_id: "user".to_owned(),
            secret_key: "secret".to_owned(),
            token: None,
        }));
        let environment = Environment::from_iter([("AWS_ENDPOINT_URL_STS", server.endpoint())]);
        let mut role = AssumeRole::new(source, &S3::default(), &environment).unwrap();
        let time = VirtualClock::new();
        role.clock = time.clock();

        let requests_after = |minutes: u64| {
            time.advance(Duration::from_secs(60 * minutes));
            let io = crate::cloud::IO.as_ref().unwrap();
            io.block_on(role.get_credential()).unwrap();
            server.take_requests().len()
        };
        assert_eq!([0, 20, 20, 20].map(requests_after), [1, 0, 1, 0]);
    }
}
