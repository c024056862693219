//! Tells a machine without credentials from a credential service that has an outage.
//!
//! Without keys, `object_store` asks a token service or the metadata address of the machine. Where
//! there is none, the job must fail at once. Where it has worked before, the job must wait for it.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use object_store::{CredentialProvider, RetryConfig};

use super::failure::describe_chain;
use crate::environment::Environment;
use crate::{Error, Result};

pub(super) type Provider<T> = Arc<dyn CredentialProvider<Credential = T>>;

/// A failure to get credentials, with its cause.
#[derive(Debug, thiserror::Error)]
pub(super) enum CredentialsError {
    #[error("no credentials were given, and the machine provides none: {0}")]
    Missing(String),
    #[error("failed to renew the credentials: {0}")]
    NotRenewed(String),
}

/// Fails unless the source of credentials that the variable `selector` names has all that it needs.
/// `object_store` would skip it, and the job would run under the identity of the machine.
pub(super) fn require_variables(
    environment: &Environment,
    selector: &str,
    needed: &[&str],
) -> Result<()> {
    match needed.iter().find(|name| environment.get(name).is_none()) {
        Some(missing) => Err(Error::PermissionDenied(format!(
            "{selector} is set without {missing}, so the job could get another identity than \
             intended; set {missing}, or unset {selector}"
        ))),
        None => Ok(()),
    }
}

/// Returns the retries for one request to a credential service.
pub(super) fn few_retries() -> RetryConfig {
    RetryConfig {
        max_retries: 3,
        retry_timeout: Duration::from_secs(10),
        ..RetryConfig::default()
    }
}

/// Returns a provider that fails with a [`CredentialsError`] where `provider` fails.
pub(super) fn classifying<T: Send + Sync + 'static>(provider: &Provider<T>) -> Provider<T> {
    Arc::new(Classifying {
        provider: provider.clone(),
        has_succeeded: AtomicBool::new(false),
    })
}

struct Classifying<T> {
    provider: Provider<T>,
    has_succeeded: AtomicBool,
}

impl<T> fmt::Debug for Classifying<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Classifying")
            .finish_non_exhaustive()
    }
}

#[async_trait]
impl<T: Send + Sync> CredentialProvider for Classifying<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        let cause = match self.provider.get_credential().await {
            Ok(credential) => {
                self.has_succeeded.store(true, Ordering::Relaxed);
                return Ok(credential);
            }
            Err(error) => describe_chain(&error),
        };

        let error = match self.has_succeeded.load(Ordering::Relaxed) {
            true => CredentialsError::NotRenewed(cause),
            false => CredentialsError::Missing(cause),
        };
        Err(object_store::Error::Generic {
            store: "credentials",
            source: Box::new(error),
        })
    }
}
