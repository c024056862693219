//! The storage of one backup: its metadata in BR's format, its encryption, and its files.
//!
//! `backupmeta` is written last, so a storage without it holds no backup.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use external_storage::{Cipher, ExternalStorage, IV_BYTES, NewDirectories, Sha256, sha256};
use kvproto::brpb::{
    BackupMeta, CipherInfo, File, StorageBackend, StorageBackend_oneof_backend as Backend,
    StreamBackupTaskInfo,
};
use kvproto::encryptionpb::EncryptionMethod;
use log_format::own_task;
use protobuf::Message as _;
use runtime::Rng;

use crate::manifest::WRITER;
use crate::outage::Storages;
use crate::{Error, Result};

pub(crate) const META: &str = "backupmeta";

/// The SHA-256 of [`META`] as it is stored, in the format of `sha256sum`.
const META_HASH: &str = "backupmeta.sha256";

/// Where a backup is, and its key if it is encrypted.
#[derive(Clone)]
pub struct Location {
    place: Place,
    key: Option<Vec<u8>>,
}

#[derive(Clone)]
enum Place {
    Url(String),
    /// As the stores know it, with the credentials with which a log was started.
    Resolved(Box<StorageBackend>),
}

impl Location {
    /// Names a directory of this machine, or an object store by a URL in BR's syntax.
    pub fn new(url: impl Into<String>) -> Location {
        Location {
            place: Place::Url(url.into()),
            key: None,
        }
    }

    /// Sets the AES key of the files and the metadata, of 16, 24 or 32 bytes.
    #[must_use]
    pub fn encrypted_with(mut self, key: impl Into<Vec<u8>>) -> Location {
        self.key = Some(key.into());
        self
    }

    /// Returns the name of an option whose value is a secret, if the URL has one. Such a URL must
    /// not be an argument of a process, which every user of the machine can read.
    #[must_use]
    pub fn secret_option(&self) -> Option<&'static str> {
        match &self.place {
            Place::Url(url) => external_storage::secret_option_in(url),
            Place::Resolved(_) => None,
        }
    }

    pub(crate) fn has_key(&self) -> bool {
        self.key.is_some()
    }

    /// Returns the destination of a log's task.
    pub(crate) fn of_task(info: &StreamBackupTaskInfo) -> Location {
        let key = &info
            .get_security_config()
            .get_plaintext_data_key()
            .cipher_key;

        Location {
            place: Place::Resolved(Box::new(info.get_storage().clone())),
            key: (!key.is_empty()).then(|| key.clone()),
        }
    }

    /// Returns a directory within this location, with the same options and key.
    pub(crate) fn child(&self, path: &str) -> Location {
        let append = |parent: &mut String| match parent.as_str() {
            "" => path.clone_into(parent),
            _ => *parent = format!("{}/{path}", parent.trim_end_matches('/')),
        };

        let mut child = self.clone();
        match &mut child.place {
            Place::Url(url) => {
                let options_at = url.find('?').filter(|_| url.contains("://"));
                let options = url.split_off(options_at.unwrap_or(url.len()));

                append(url);
                url.push_str(&options);
            }
            Place::Resolved(storage) => match &mut storage.backend {
                Some(Backend::local(config)) => append(&mut config.path),
                Some(Backend::s3(config)) => append(&mut config.prefix),
                Some(Backend::gcs(config)) => append(&mut config.prefix),
                Some(Backend::azure_blob_storage(config)) => append(&mut config.prefix),
                // No other backend can be opened.
                _ => {}
            },
        }
        child
    }

    /// Returns the same place, as a process with another working directory must name it.
    pub(crate) fn absolute(&self) -> Result<Location> {
        let backend = self.backend()?;
        let path = std::path::Path::new(backend.get_local().get_path());
        if !backend.has_local() || path.is_absolute() {
            return Ok(self.clone());
        }

        let failed = |error| Error::Storage(format!("failed to find {}: {error}", path.display()));
        Ok(Location {
            place: Place::Url(path.canonicalize().map_err(failed)?.display().to_string()),
            key: self.key.clone(),
        })
    }

    pub(crate) fn backend(&self) -> Result<StorageBackend> {
        match &self.place {
            Place::Url(url) => {
                external_storage::parse_url(url).map_err(|error| Error::Invalid(error.to_string()))
            }
            Place::Resolved(backend) => Ok((**backend).clone()),
        }
    }

    fn cipher(&self) -> Result<CipherInfo> {
        let method = match self.key.as_ref().map(Vec::len) {
            None => EncryptionMethod::PLAINTEXT,
            Some(16) => EncryptionMethod::AES128_CTR,
            Some(24) => EncryptionMethod::AES192_CTR,
            Some(32) => EncryptionMethod::AES256_CTR,
            Some(bytes) => {
                let reason = format!("the key has {bytes} bytes, not 16, 24 or 32");
                return Err(Error::Invalid(reason));
            }
        };

        let mut cipher = CipherInfo::default();
        cipher.set_cipher_type(method);
        cipher.set_cipher_key(self.key.clone().unwrap_or_default());
        Ok(cipher)
    }

    /// Creates the directory, if the location is one.
    pub(crate) fn create_directory(&self) -> Result<NewDirectories> {
        let backend = self.backend()?;
        if !backend.has_local() {
            return Ok(NewDirectories::default());
        }

        let path = std::path::Path::new(backend.get_local().get_path());
        let failed =
            |error| Error::Storage(format!("failed to create {}: {error}", path.display()));
        external_storage::create_directory(path).map_err(failed)
    }
}

/// Shows neither the key nor the credentials in the URL.
impl fmt::Debug for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self
            .backend()
            .map(|backend| external_storage::describe(&backend));
        formatter.debug_tuple("Location").field(&name.ok()).finish()
    }
}

#[derive(Clone)]
pub(crate) struct Archive {
    /// The location, without credentials.
    pub(crate) name: String,
    /// What the stores get, including the keys from the environment, as with BR.
    pub(crate) backend: StorageBackend,
    pub(crate) storage: Arc<dyn ExternalStorage>,
    /// The same storage, for requests that are not worth waiting for.
    pub(crate) optional_storage: Arc<dyn ExternalStorage>,
    pub(crate) cipher: CipherInfo,
}

impl Archive {
    pub(crate) fn open(storages: &Storages, location: &Location) -> Result<Archive> {
        let cipher = location.cipher()?;
        let mut backend = location.backend()?;
        if let Place::Url(_) = location.place {
            backend = storages.required.resolve(&backend)?;
        }

        Ok(Archive {
            name: external_storage::describe(&backend),
            storage: storages.required.open(&backend)?,
            optional_storage: storages.optional.open(&backend)?,
            cipher,
            backend,
        })
    }

    /// Returns the storage if it is on this machine, where the stores cannot reach it.
    pub(crate) fn local(&self) -> Option<&dyn ExternalStorage> {
        self.backend.has_local().then_some(&*self.storage)
    }

    fn is_encrypted(&self) -> bool {
        !self.cipher.cipher_key.is_empty()
    }

    fn iv_bytes(&self) -> usize {
        match self.is_encrypted() {
            true => IV_BYTES,
            false => 0,
        }
    }

    /// Encodes metadata. If it is encrypted, its IV comes first.
    pub(crate) fn seal(&self, meta: &BackupMeta, rng: &Rng) -> Result<Vec<u8>> {
        let encoded = meta.write_to_bytes();
        let encoded = encoded.map_err(|error| Error::Storage(error.to_string()))?;

        let mut iv = vec![0; self.iv_bytes()];
        rng.fill(&mut iv);
        let encrypted = Cipher::new(&self.cipher, &iv)?.apply(encoded)?;

        Ok([iv, encrypted].concat())
    }

    pub(crate) fn unseal(&self, bytes: &[u8]) -> Result<BackupMeta> {
        let parse = || {
            let (iv, encrypted) = bytes.split_at_checked(self.iv_bytes())?;
            let mut cipher = Cipher::new(&self.cipher, iv).ok()?;
            let encoded = cipher.apply(encrypted.to_vec()).ok()?;

            // Random bytes may happen to be a valid message, but hardly one with a cluster id.
            let meta = BackupMeta::parse_from_bytes(&encoded).ok()?;
            (meta.get_cluster_id() != 0).then_some(meta)
        };

        let name = self.name.clone();
        parse().ok_or_else(|| match self.is_encrypted() {
            true => Error::Invalid(format!(
                "failed to read the metadata in {name}: the key is wrong, or the backup is not encrypted"
            )),
            false => Error::NeedsKey(name),
        })
    }

    /// Completes the backup. Fails with [`Error::Invalid`] if another run has done so first.
    pub(crate) fn write_meta(&self, meta: &BackupMeta, rng: &Rng) -> Result<()> {
        let bytes = self.seal(meta, rng)?;

        // Neither write may replace the object of a run that has already reported success.
        let stored_hash = self
            .storage
            .write_once(META_HASH, hash_line(&bytes).as_bytes())?;
        let stored_meta = self.storage.write_once(META, &bytes)?;

        // The hash may be that of a run that was killed between the two writes, or that has lost.
        let hash = hash_line(&stored_meta);
        if stored_hash != hash.as_bytes() {
            self.storage.write_all(META_HASH, hash.as_bytes())?;
        }

        if stored_meta != bytes {
            return Err(Error::Invalid(format!(
                "another run has completed a backup in {} first",
                self.name
            )));
        }
        Ok(())
    }

    pub(crate) fn read_meta(&self) -> Result<BackupMeta> {
        let name = &self.name;
        let damaged = |what: String| Err(Error::Damaged(what));

        let hash = self.storage.read_all(META_HASH)?;
        let Some(bytes) = self.storage.read_all(META)? else {
            if self.storage.read_all(own_task::CATALOG)?.is_some() {
                return Err(Error::Invalid(format!(
                    "{name} holds a log backup: restore it to a time, or check it as a log"
                )));
            }

            return damaged(format!(
                "{name} holds no complete backup: {META} is missing"
            ));
        };
        if hash
            .as_ref()
            .is_some_and(|hash| hash != hash_line(&bytes).as_bytes())
        {
            return damaged(format!(
                "{name}: {META} does not match {META_HASH}, so one of them is damaged"
            ));
        }

        // BR writes no hash.
        let meta = self.unseal(&bytes)?;
        if hash.is_none() && meta.get_br_version().starts_with(WRITER) {
            return damaged(format!("{name}: {META_HASH} is missing"));
        }

        if !meta.get_is_raw_kv() && !meta.get_is_txn_kv() {
            return Err(Error::Invalid(format!(
                "{name} is a backup of TiDB's tables, for which BR is needed"
            )));
        }
        Ok(meta)
    }

    /// Fails with [`Error::Damaged`] if a file is missing.
    pub(crate) fn check_presence(&self, file: &File) -> Result<()> {
        self.storage
            .open(file.get_name())
            .map(drop)
            .map_err(read_error)
    }

    /// Reads a file, and fails with [`Error::Damaged`] unless it has its size and its hash.
    pub(crate) fn check_file(&self, file: &File) -> Result<()> {
        self.read_chunks(file, |_| {})
    }

    /// Like [`check_file`](Self::check_file), and returns the decrypted file.
    pub(crate) fn read_file(&self, file: &File) -> Result<Vec<u8>> {
        let mut stored = Vec::new();
        self.read_chunks(file, |chunk| stored.extend_from_slice(chunk))?;

        Ok(Cipher::new(&self.cipher, file.get_cipher_iv())?.apply(stored)?)
    }

    fn read_chunks(&self, file: &File, mut take: impl FnMut(&[u8])) -> Result<()> {
        let name = file.get_name();
        let mut object = self.storage.open(name).map_err(read_error)?;

        let mut hash = Sha256::new();
        let mut size = 0;
        while let Some(chunk) = object.next_chunk().map_err(read_error)? {
            take(&chunk);
            hash.update(&chunk);
            size += chunk.len() as u64;
        }

        let expected = file.get_size();
        if size != expected {
            return Err(Error::Damaged(format!(
                "{name} has {size} bytes, not {expected}"
            )));
        }
        if hash.finish() != file.get_sha256() {
            return Err(Error::Damaged(format!("{name} does not match its SHA-256")));
        }
        Ok(())
    }

    /// Deletes files that the metadata does not list. One that stays only takes space.
    pub(crate) fn delete_unlisted(&self, names: &[String]) {
        for name in names {
            if self.optional_storage.delete(name).is_err() {
                return;
            }
        }
    }
}

/// Finds out whether objects exist, with one request for each directory.
pub(crate) struct Listings<'a> {
    archive: &'a Archive,
    by_directory: BTreeMap<String, BTreeSet<String>>,
}

impl Listings<'_> {
    pub(crate) fn new(archive: &Archive) -> Listings<'_> {
        Listings {
            archive,
            by_directory: BTreeMap::new(),
        }
    }

    /// The object must have been written before the first call.
    pub(crate) fn contains(&mut self, path: &str) -> Result<bool> {
        let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));

        if !self.by_directory.contains_key(directory) {
            let names = self.archive.storage.list(directory)?;
            self.by_directory
                .insert(directory.to_owned(), names.into_iter().collect());
        }
        Ok(self.by_directory[directory].contains(name))
    }
}

/// Tells an error that says something about the backup from one about the access to it.
fn read_error(error: external_storage::Error) -> Error {
    use external_storage::Error::{Invalid, NotFound};

    match error {
        NotFound(_) | Invalid(_) => Error::Damaged(error.to_string()),
        _ => error.into(),
    }
}

impl From<log_format::Error> for Error {
    fn from(error: log_format::Error) -> Error {
        use log_format::Error::{Damaged, Storage, Unsupported};

        match error {
            Storage(error) => read_error(error),
            Damaged(problem) => Error::Damaged(problem),
            Unsupported(reason) => Error::Unsupported(reason),
        }
    }
}

fn hash_line(meta: &[u8]) -> String {
    format!("{}  {META}\n", hex::encode(sha256(meta)))
}
