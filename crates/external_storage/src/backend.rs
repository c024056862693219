//! Opens the storage that a request names, if the store's policy allows it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvproto_messages::brpb::StorageBackend;

use crate::local::Local;
use crate::s3::S3;
use crate::{Error, ExternalStorage, Result, describe};

/// The storages that requests may make a store use. The default allows all.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    /// Directories, and URLs of the form `https://HOST/BUCKET` or `s3://BUCKET` with an optional
    /// prefix. Each allows what lies below it. An empty list allows everything.
    pub allowed: Vec<String>,
    /// The store's data directory, which is never allowed.
    pub data_dir: Option<PathBuf>,
}

/// Opens a storage without restrictions.
pub fn open(backend: &StorageBackend) -> Result<Arc<dyn ExternalStorage>> {
    Policy::default().open(backend)
}

impl Policy {
    /// Opens a storage. Fails with [`Error::PermissionDenied`] if it is not allowed.
    pub fn open(&self, backend: &StorageBackend) -> Result<Arc<dyn ExternalStorage>> {
        if backend.has_local() {
            let path = Path::new(backend.get_local().get_path());
            let local = Local::open(path, self.data_dir.clone())?;
            let contains = |it: &Path| {
                it.canonicalize()
                    .is_ok_and(|it| local.root().starts_with(it))
            };
            self.check(backend, contains)?;
            return Ok(Arc::new(local));
        }
        if !backend.has_s3() {
            let text = "only local directories and S3 are supported as backup storage";
            return Err(Error::Invalid(text.to_owned()));
        }
        let config = backend.get_s3();
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
        let bucket = config.get_bucket();
        if !bucket.starts_with(char::is_alphanumeric) || !bucket.chars().all(is_plain) {
            return Err(Error::Invalid(format!("invalid S3 bucket name {bucket:?}")));
        }
        // The region becomes part of a host name.
        if !config.get_region().chars().all(is_plain) {
            return Err(Error::Invalid("invalid S3 region".to_owned()));
        }
        let url = describe(backend);
        let is_below = |it: &Path| !url.contains("..") && Path::new(&url).starts_with(it);
        self.check(backend, is_below)?;
        Ok(Arc::new(S3::open(config)?))
    }

    fn check(&self, backend: &StorageBackend, contains: impl Fn(&Path) -> bool) -> Result<()> {
        match self.allowed.is_empty() || self.allowed.iter().any(|it| contains(Path::new(it))) {
            true => Ok(()),
            false => Err(Error::PermissionDenied(format!(
                "{} is not in backup.allowed-storage of this store",
                describe(backend)
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse_url;

    #[test]
    fn policy_allows_only_listed_storages_outside_the_data_directory() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path().canonicalize().unwrap();
        for name in ["ok/data", "ok/day", "okay"] {
            std::fs::create_dir_all(home.join(name)).unwrap();
        }
        let path = |name: &str| home.join(name).display().to_string();
        let policy = Policy {
            allowed: vec![path("ok"), "http://127.0.0.1:1/bucket/ours".to_owned()],
            data_dir: Some(home.join("ok/data")),
        };
        let open = |url: &str| policy.open(&parse_url(url).unwrap());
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
