//! Opens storages for one process, and keeps the clients of the object stores.
//!
//! A store opens its storage once for each file of a restore. With the kept client, these calls
//! share connections and temporary credentials.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use kvproto_messages::brpb::{StorageBackend, StorageBackend_oneof_backend as Backend};
use parking_lot::Mutex;
use runtime::{Runtime, Shutdown};

use crate::cloud::{Bucket, Cloud, azure, gcs, s3};
use crate::environment::Environment;
use crate::local::Local;
use crate::retry::Retry;
use crate::{Error, ExternalStorage, Policy, Result, describe};

/// A store seldom has more than one job at a time.
const KEPT_CLIENTS_MAX: usize = 8;

/// A client, and the completed options from which it was built.
struct KeptClient {
    backend: StorageBackend,
    bucket: Arc<Bucket>,
}

/// Opens storages. Clones share their clients.
#[derive(Clone)]
pub struct Opener {
    environment: Arc<Environment>,
    retry: Retry,
    /// The least recently used first.
    clients: Arc<Mutex<VecDeque<KeptClient>>>,
}

impl Opener {
    /// Creates an opener that takes missing options and credentials from `environment`.
    #[must_use]
    pub fn new(environment: Environment, retry: Retry) -> Opener {
        Opener {
            environment: Arc::new(environment),
            retry,
            clients: Arc::default(),
        }
    }

    /// Creates the opener of a store. Its requests end when `stop` is triggered.
    #[must_use]
    pub fn of_store(runtime: &Runtime, stop: Shutdown) -> Opener {
        let retry = Retry::of_store(runtime).until(stop);

        Opener::new(Environment::of_process(), retry)
    }

    /// Returns an opener with the same clients, whose storages have other retries.
    #[must_use]
    pub fn with_retry(&self, retry: Retry) -> Opener {
        Opener {
            retry,
            ..self.clone()
        }
    }

    /// Returns what the client of a job sends to the stores: `backend`, with the endpoint and the
    /// keys of this process, and with what S3 tells about the bucket.
    pub fn resolve(&self, backend: &StorageBackend) -> Result<StorageBackend> {
        if backend.has_local() {
            return Ok(backend.clone());
        }

        let mut backend = complete(backend, &self.environment)?;
        match &mut backend.backend {
            Some(Backend::s3(config)) => s3::detect(config, &self.environment, &self.retry)?,
            // A store never takes this key from its environment: every request carries it.
            Some(Backend::azure_blob_storage(config)) if !config.has_encryption_key() => {
                let key = self.environment.get("AZURE_ENCRYPTION_KEY");
                config.encryption_key = key.map(azure::customer_key).into();
            }
            _ => {}
        }
        Ok(backend)
    }

    /// Opens a storage that the user of this process has named.
    pub fn open(&self, backend: &StorageBackend) -> Result<Arc<dyn ExternalStorage>> {
        if backend.has_local() {
            let path = Path::new(backend.get_local().get_path());
            return Ok(Arc::new(Local::open(path, None)?));
        }

        self.open_cloud(complete(backend, &self.environment)?)
    }

    /// Opens a storage that a client has named, if `policy` allows it.
    pub fn open_for_client(
        &self,
        policy: &Policy,
        backend: &StorageBackend,
    ) -> Result<Arc<dyn ExternalStorage>> {
        if backend.has_local() {
            return Ok(Arc::new(policy.open_local(backend)?));
        }

        self.open_cloud(policy.admit_cloud(backend, &self.environment)?)
    }

    fn open_cloud(&self, mut backend: StorageBackend) -> Result<Arc<dyn ExternalStorage>> {
        let location = describe(&backend);

        // All prefixes of a bucket share its client.
        let prefix = match &mut backend.backend {
            Some(Backend::s3(config)) => config.take_prefix(),
            Some(Backend::gcs(config)) => config.take_prefix(),
            Some(Backend::azure_blob_storage(config)) => config.take_prefix(),
            _ => return Err(unsupported()),
        };

        Ok(Arc::new(Cloud {
            bucket: self.client(backend)?,
            prefix,
            location,
            retry: self.retry.clone(),
        }))
    }

    fn client(&self, backend: StorageBackend) -> Result<Arc<Bucket>> {
        let mut clients = self.clients.lock();

        let position = clients.iter().position(|kept| kept.backend == backend);
        let bucket = match position.and_then(|position| clients.remove(position)) {
            Some(kept) => kept.bucket,
            None => Arc::new(connect(&backend, &self.environment)?),
        };

        if clients.len() == KEPT_CLIENTS_MAX {
            clients.pop_front();
        }
        clients.push_back(KeptClient {
            backend,
            bucket: bucket.clone(),
        });
        Ok(bucket)
    }
}

fn unsupported() -> Error {
    let text = "only local directories, S3, GCS and Azure are supported as backup storage";

    Error::Invalid(text.to_owned())
}

/// Returns `backend` with its missing options taken from `environment`, if all options are valid.
pub(crate) fn complete(
    backend: &StorageBackend,
    environment: &Environment,
) -> Result<StorageBackend> {
    let mut backend = backend.clone();

    match &mut backend.backend {
        Some(Backend::s3(config)) => s3::complete(config, environment)?,
        Some(Backend::gcs(config)) => gcs::complete(config, environment)?,
        Some(Backend::azure_blob_storage(config)) => azure::complete(config, environment)?,
        _ => return Err(unsupported()),
    }
    Ok(backend)
}

/// Builds a client, which sends no request yet.
fn connect(backend: &StorageBackend, environment: &Environment) -> Result<Bucket> {
    match &backend.backend {
        Some(Backend::s3(config)) => s3::connect(config, environment),
        Some(Backend::gcs(config)) => gcs::connect(config, environment),
        Some(Backend::azure_blob_storage(config)) => azure::connect(config, environment),
        _ => Err(unsupported()),
    }
}

#[cfg(test)]
mod tests;
