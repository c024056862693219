//! Decides whether a store opens the storage that a request names.
//!
//! A request without credentials makes the store use its own. Two rules protect them:
//!
//! 1. GCS and Azure take a bearer token, which its receiver can use for anything. So the store
//!    sends its own only to the provider, or to the endpoint in its own environment. S3 takes a
//!    signature instead, which is valid for one request.
//! 2. A role or a profile is an identity other than the store's. So a request can select one only
//!    for a storage that the operator has listed.

use std::path::{Path, PathBuf};

use kvproto_messages::brpb::{StorageBackend, StorageBackend_oneof_backend as Backend};

use crate::cloud::{azure, gcs};
use crate::environment::Environment;
use crate::local::Local;
use crate::opener::complete;
use crate::{Error, Result, describe};

/// The places that the operator has allowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AllowedStorage {
    /// Every directory and URL.
    Any,
    /// Directories, and URLs of the form `https://HOST/BUCKET`, `s3://BUCKET`, `gcs://BUCKET` or
    /// `azure://CONTAINER` with an optional prefix. Each allows what lies below it. An empty list
    /// allows nothing.
    Listed(Vec<String>),
}

/// The storages that requests may make a store use.
#[derive(Clone, Debug)]
pub struct Policy {
    /// The places that requests may name.
    pub allowed: AllowedStorage,
    /// The store's data directory, which is never allowed.
    pub data_dir: Option<PathBuf>,
}

impl Policy {
    pub(crate) fn open_local(&self, backend: &StorageBackend) -> Result<Local> {
        self.check_allows_something(backend)?;

        let path = Path::new(backend.get_local().get_path());
        let local = Local::open(path, self.data_dir.clone())?;

        self.check(backend, |allowed| {
            let directory = Path::new(allowed).canonicalize();
            directory.is_ok_and(|directory| local.root().starts_with(directory))
        })?;
        Ok(local)
    }

    /// Returns the completed options of an object store, if the store may use them.
    pub(crate) fn admit_cloud(
        &self,
        requested: &StorageBackend,
        environment: &Environment,
    ) -> Result<StorageBackend> {
        self.check_allows_something(requested)?;

        let completed = complete(requested, environment)?;
        let mut urls = vec![describe(&completed)];

        // A URL without a host, such as `s3://BUCKET`, means the server that the store uses if a
        // request names none.
        let hostless = without_server(requested);
        let on_own_server = complete(&hostless, environment);
        let is_on_own_server = on_own_server.is_ok_and(|backend| describe(&backend) == urls[0]);
        if is_on_own_server {
            urls.push(describe(&hostless));
        }

        self.check(requested, |allowed| {
            let allowed = with_main_scheme(allowed);
            let is_below =
                |url: &String| !url.contains("..") && Path::new(url).starts_with(&allowed);
            urls.iter().any(is_below)
        })?;

        if !is_on_own_server && sends_own_token_to_endpoint(requested, &completed) {
            return Err(Error::PermissionDenied(format!(
                "the store does not send its own credentials to {}; pass credentials with the request",
                describe(&completed)
            )));
        }
        if self.allowed == AllowedStorage::Any && selects_other_identity(requested) {
            return Err(Error::PermissionDenied(format!(
                "without keys, the options role-arn and profile need {} in backup.allowed-storage \
                 of this store",
                describe(requested)
            )));
        }
        Ok(completed)
    }

    /// Rejects a request before the store looks at its files or its environment, whose errors would
    /// hide the cause, and tell the client which paths exist.
    fn check_allows_something(&self, backend: &StorageBackend) -> Result<()> {
        self.check(backend, |_| true)
    }

    fn check(&self, backend: &StorageBackend, contains: impl Fn(&str) -> bool) -> Result<()> {
        let AllowedStorage::Listed(places) = &self.allowed else {
            return Ok(());
        };
        if places.iter().any(|allowed| contains(allowed)) {
            return Ok(());
        }

        Err(Error::PermissionDenied(format!(
            "{} is not in backup.allowed-storage of this store, which keeps clients from copying \
             the data to a place of their choice; use a listed place, or add this one on every \
             store and restart them",
            describe(backend)
        )))
    }
}

/// Returns `backend` without the options that select a server.
fn without_server(backend: &StorageBackend) -> StorageBackend {
    let mut backend = backend.clone();

    match &mut backend.backend {
        Some(Backend::s3(config)) => config.clear_endpoint(),
        Some(Backend::gcs(config)) => config.clear_endpoint(),
        Some(Backend::azure_blob_storage(config)) => {
            config.clear_endpoint();
            config.clear_account_name();
        }
        _ => {}
    }
    backend
}

/// Replaces the other name of a scheme with the one that [`describe`] uses.
fn with_main_scheme(url: &str) -> String {
    match url.split_once("://") {
        Some(("gs", rest)) => format!("gcs://{rest}"),
        Some(("azblob", rest)) => format!("azure://{rest}"),
        _ => url.to_owned(),
    }
}

/// Returns whether a request has no credentials, and names an endpoint other than the provider's.
fn sends_own_token_to_endpoint(requested: &StorageBackend, completed: &StorageBackend) -> bool {
    match &requested.backend {
        Some(Backend::gcs(config)) => {
            config.credentials_blob.is_empty() && !gcs::endpoint_of(config).is_empty()
        }
        Some(Backend::azure_blob_storage(config)) => {
            let default_endpoint = azure::default_endpoint(completed.get_azure_blob_storage());
            let endpoint = config.endpoint.trim_end_matches('/');

            !azure::has_credentials(config) && !endpoint.is_empty() && endpoint != default_endpoint
        }
        _ => false,
    }
}

fn selects_other_identity(requested: &StorageBackend) -> bool {
    let config = requested.get_s3();

    config.access_key.is_empty() && !(config.role_arn.is_empty() && config.profile.is_empty())
}

#[cfg(test)]
mod tests {
    use runtime::Stepper;

    use super::*;
    use crate::{Opener, Retry, parse_url};

    /// The decision opens no client, so no URL is called.
    #[test]
    fn empty_list_allows_nothing() {
        let policy = Policy {
            allowed: AllowedStorage::Listed(Vec::new()),
            data_dir: None,
        };
        let home = tempfile::tempdir().unwrap();

        for directory in [home.path(), &home.path().join("missing")] {
            let backend = parse_url(directory.to_str().unwrap()).unwrap();
            let opened = policy.open_local(&backend);
            assert!(matches!(opened, Err(Error::PermissionDenied(_))));
        }

        let backend = parse_url("s3://bucket?access-key=a&secret-access-key=b").unwrap();
        let admitted = policy.admit_cloud(&backend, &Environment::default());
        assert!(matches!(admitted, Err(Error::PermissionDenied(_))));
    }

    #[test]
    fn policy_allows_only_listed_storages_outside_the_data_directory() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path().canonicalize().unwrap();
        for name in ["ok/data", "ok/day", "okay"] {
            std::fs::create_dir_all(home.join(name)).unwrap();
        }
        let path = |name: &str| home.join(name).display().to_string();
        let policy = Policy {
            allowed: AllowedStorage::Listed(vec![
                path("ok"),
                "http://127.0.0.1:1/bucket/ours".to_owned(),
            ]),
            data_dir: Some(home.join("ok/data")),
        };
        let runtime = Stepper::new(0).runtime();
        let opener = Opener::new(Environment::of_process(), Retry::of_store(&runtime));
        let open = |url: &str| opener.open_for_client(&policy, &parse_url(url).unwrap());
        let s3 = |place: &str| {
            format!("s3://{place}?endpoint=http://127.0.0.1:1&access-key=a&secret-access-key=b")
        };
        for url in [path("ok/day"), s3("bucket/ours/day")] {
            assert!(open(&url).is_ok(), "{url}");
        }
        for url in [
            path("okay"),
            path("ok/../okay"),
            path("ok/data"),
            s3("bucket/ours2"),
            s3("bucket/ours/../theirs"),
            s3("other/ours"),
        ] {
            assert!(
                matches!(open(&url), Err(Error::PermissionDenied(_))),
                "{url}"
            );
        }
        let above = open(&path("ok")).unwrap().open("data/LOCK");
        assert!(matches!(above, Err(Error::PermissionDenied(_))));
    }
}
