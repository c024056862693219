//! The checks that reject a destination before a job has written to it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use external_storage::Error as StorageError;
use futures::TryStreamExt as _;
use grpcio::Channel;
use kvproto::brpb::{
    BackupClient, BackupRequest, StorageBackend, StorageBackend_oneof_backend as Backend,
};
use log_format::own_task::CATALOG;

use super::catalog::BASE_DIRECTORY;
use crate::archive::Archive;
use crate::error::{Attempt, Failure};
use crate::outage::Storages;
use crate::session::Session;
use crate::{Error, Location, Result};

/// A store responds within this time, unless other backups occupy all of its threads.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Both bounds of the probe's range. An empty end would mean that the range is unbounded.
const PROBE_KEY: &[u8] = b"\0";

/// The message of [`StorageError::PermissionDenied`] begins with this word.
const REFUSAL_PREFIX: &str = "PermissionDenied";

/// Fails if one of the stores refuses to use `archive`, as it does for a place that is not in its
/// `backup.allowed-storage`.
///
/// The probe is a backup of an empty range: the store opens the storage, and writes nothing.
pub(super) fn require_allowed(
    session: &Session<'_>,
    store_ids: &BTreeSet<u64>,
    archive: &Archive,
) -> Result<()> {
    let mut request = BackupRequest::default();
    request.set_storage_backend(archive.backend.clone());
    request.set_cipher_info(archive.cipher.clone());
    request.set_start_key(PROBE_KEY.to_vec());
    request.set_end_key(PROBE_KEY.to_vec());

    // The store requires an end version above the start version, which is zero.
    request.set_end_version(1);

    for store_id in store_ids {
        let probed = session.on_store(*store_id, |channel| probe(session, channel, &request));

        // A store that has not responded checks the storage when it finds the task.
        if let Err(Failure::Fatal(error)) = probed {
            return Err(error);
        }
    }
    Ok(())
}

fn probe(session: &Session<'_>, channel: &Channel, request: &BackupRequest) -> Attempt<()> {
    let client = BackupClient::new(channel.clone());
    let mut responses = client.backup(request)?;

    let Some(response) = session.wait_for(PROBE_TIMEOUT, responses.try_next())? else {
        return Ok(());
    };

    // Other errors may pass. For example, a network mount may show a new directory late.
    let message = response.get_error().get_msg();
    if message.starts_with(REFUSAL_PREFIX) {
        return Err(Error::Rejected(message.to_owned()).into());
    }
    Ok(())
}

/// Fails if `location` lies among the bases of a log, where a truncation deletes files.
pub(crate) fn require_outside_bases(storages: &Storages, location: &Location) -> Result<()> {
    let backend = location.backend()?;

    for parent in parents_of_base_directories(&backend) {
        if holds_log(storages, &parent)? {
            return Err(Error::Invalid(format!(
                "{} lies among the bases of the log in {}, whose truncation may delete it; choose \
                 a destination outside of that log",
                external_storage::describe(&backend),
                external_storage::describe(&parent)
            )));
        }
    }
    Ok(())
}

/// Returns the places where a log would have to be for `backend` to lie among its bases. For
/// `s3://bucket/log/base/7`, that is `s3://bucket/log`.
fn parents_of_base_directories(backend: &StorageBackend) -> Vec<StorageBackend> {
    let path = match &backend.backend {
        Some(Backend::local(config)) => real_path(Path::new(&config.path)),
        Some(Backend::s3(config)) => PathBuf::from(&config.prefix),
        Some(Backend::gcs(config)) => PathBuf::from(&config.prefix),
        Some(Backend::azure_blob_storage(config)) => PathBuf::from(&config.prefix),
        _ => return Vec::new(),
    };

    path.ancestors()
        .filter(|directory| directory.ends_with(BASE_DIRECTORY))
        .filter_map(Path::parent)
        .map(|parent| with_path(backend, parent.display().to_string()))
        .collect()
}

/// Makes `path` absolute, and resolves the symbolic links in the part of it that exists.
fn real_path(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());

    let resolved = absolute.ancestors().find_map(|ancestor| {
        let existing = ancestor.canonicalize().ok()?;
        let missing = absolute.strip_prefix(ancestor).ok()?;
        Some(existing.join(missing))
    });
    resolved.unwrap_or(absolute)
}

fn with_path(backend: &StorageBackend, path: String) -> StorageBackend {
    let mut backend = backend.clone();

    match &mut backend.backend {
        Some(Backend::local(config)) => config.path = path,
        Some(Backend::s3(config)) => config.prefix = path,
        Some(Backend::gcs(config)) => config.prefix = path,
        Some(Backend::azure_blob_storage(config)) => config.prefix = path,
        _ => {}
    }
    backend
}

fn holds_log(storages: &Storages, backend: &StorageBackend) -> Result<bool> {
    let opener = &storages.required;
    let catalog = opener
        .resolve(backend)
        .and_then(|resolved| opener.open(&resolved))
        .and_then(|storage| storage.read_all(CATALOG));

    match catalog {
        Ok(catalog) => Ok(catalog.is_some()),
        // The directory may not exist yet, and credentials may be confined to the destination.
        Err(StorageError::NotFound(_) | StorageError::PermissionDenied(_)) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case("s3://bucket/log/base/7", &["s3://bucket/log"]; "below the directory")]
    #[test_case("s3://bucket/base", &["s3://bucket"]; "log at the root")]
    #[test_case("s3://bucket/database/7", &[]; "longer name")]
    fn log_is_looked_for_above_each_base_directory(url: &str, expected: &[&str]) {
        let backend = external_storage::parse_url(url).unwrap();

        let parents = parents_of_base_directories(&backend);
        let names = Vec::from_iter(parents.iter().map(external_storage::describe));
        assert_eq!(names, expected);
    }
}
