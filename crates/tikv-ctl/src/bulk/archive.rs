//! A backup in its storage: the metadata in BR's format, its encryption, and the checks of its
//! files.
//!
//! `backupmeta` is written last, so a storage without it holds no backup. BR does not record the
//! range of a transactional backup, so a [`Manifest`] is kept in the free text `backup_result`.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use external_storage::internal::Environment;
use external_storage::{Cipher, ExternalStorage, IV_BYTES, Sha256, sha256};
use kvproto::brpb::{BackupMeta, CipherInfo, File, StorageBackend};
use kvproto::encryptionpb::EncryptionMethod;
use protobuf::Message as _;
use runtime::{Rng, Runtime};
use serde::{Deserialize, Serialize};
use serde_json::json;
use txn_types::KeyRange;

use super::outage::Storages;
use super::totals::Totals;
use crate::flags::bulk::KeyArgs;
use crate::output::Output;
use crate::placement::rounded;
use crate::timestamp;

pub(super) const META: &str = "backupmeta";
/// The SHA-256 of [`META`] as it is stored, in the format of `sha256sum`.
const META_HASH: &str = "backupmeta.sha256";
/// Starts the `br_version` of this tool's backups.
pub(super) const WRITER: &str = "tikv-ctl";

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) start: Vec<u8>,
    pub(super) end: Vec<u8>,
    /// The name and the key prefix, if the backup is of one keyspace.
    pub(super) keyspace: Option<(String, Vec<u8>)>,
}

impl Manifest {
    pub(super) fn of(meta: &BackupMeta) -> anyhow::Result<Manifest> {
        if meta.get_br_version().starts_with(WRITER) {
            return serde_json::from_str(meta.get_backup_result())
                .context("the backup is of a later format");
        }
        let range = meta.get_raw_ranges().first().cloned().unwrap_or_default();
        Ok(Manifest {
            start: range.start_key,
            end: range.end_key,
            keyspace: None,
        })
    }

    pub(super) fn range(&self) -> KeyRange {
        KeyRange::new(&self.start, &self.end)
    }
}

/// The files of one key range.
pub(super) struct Part<'a> {
    pub(super) range: KeyRange,
    pub(super) files: Vec<&'a File>,
}

impl Part<'_> {
    /// Returns the bytes of its keys and values.
    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().map(|it| it.total_bytes).sum()
    }
}

/// Groups the files of a backup by range, in key order. Fails if ranges overlap.
pub(super) fn parts(meta: &BackupMeta) -> anyhow::Result<Vec<Part<'_>>> {
    let mut by_range = BTreeMap::<_, Vec<&File>>::new();
    for file in meta.get_files() {
        by_range
            .entry((&file.start_key, &file.end_key))
            .or_default()
            .push(file);
    }
    let parts = by_range.into_iter().map(|((start, end), files)| Part {
        range: KeyRange::new(start, end),
        files,
    });
    let parts: Vec<_> = parts.collect();
    match parts
        .windows(2)
        .find(|it| it[0].range.ends_after(&it[1].range.start))
    {
        Some(pair) => bail!(
            "the files {} and {} overlap",
            pair[0].files[0].name,
            pair[1].files[0].name
        ),
        None => Ok(parts),
    }
}

pub(super) struct Archive {
    /// The location, without credentials.
    pub(super) name: String,
    /// What the stores get, including the keys from the environment, as with BR.
    pub(super) backend: StorageBackend,
    pub(super) storage: Arc<dyn ExternalStorage>,
    /// The same storage, for requests that are not worth waiting for.
    pub(super) optional_storage: Arc<dyn ExternalStorage>,
    pub(super) cipher: CipherInfo,
}

fn cipher_of(args: &KeyArgs) -> anyhow::Result<CipherInfo> {
    let mut cipher = CipherInfo::default();
    let Some(path) = &args.key_file else {
        cipher.set_cipher_type(EncryptionMethod::PLAINTEXT);
        return Ok(cipher);
    };
    let text = std::fs::read_to_string(path)
        .with_context(|| format!("failed to read {}", path.display()))?;
    cipher.set_cipher_key(hex::decode(text.trim()).unwrap_or_default());
    cipher.set_cipher_type(match cipher.cipher_key.len() {
        16 => EncryptionMethod::AES128_CTR,
        24 => EncryptionMethod::AES192_CTR,
        32 => EncryptionMethod::AES256_CTR,
        _ => bail!(
            "{} must hold 32, 48 or 64 hexadecimal digits, as from: openssl rand -hex 32",
            path.display()
        ),
    });
    Ok(cipher)
}

/// Runs `backup verify`.
pub(super) fn verify(url: &str, key: &KeyArgs) -> anyhow::Result<Output> {
    let runtime = Runtime::system("bulk", 1).context("failed to start a thread")?;
    let storages = Storages::new(Environment::of_process(), &runtime, Arc::default());

    Archive::open(&storages, url, key)?.verify()
}

/// A file of a backup differs from its entry in the metadata.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Damaged(String);

/// Returns whether an error of [`Archive::check_file`] says anything about the backup itself.
fn is_damage(error: &anyhow::Error) -> bool {
    use external_storage::Error::{Invalid, NotFound};

    error.is::<Damaged>() || matches!(error.downcast_ref(), Some(NotFound(_) | Invalid(_)))
}

impl Archive {
    pub(super) fn open(storages: &Storages, url: &str, key: &KeyArgs) -> anyhow::Result<Archive> {
        let cipher = cipher_of(key)?;
        let backend = storages
            .required
            .resolve(&external_storage::parse_url(url)?)?;

        Ok(Archive {
            name: external_storage::describe(&backend),
            storage: storages.required.open(&backend)?,
            optional_storage: storages.optional.open(&backend)?,
            cipher,
            backend,
        })
    }

    /// Returns the storage if it is on this machine, where the stores cannot reach it.
    pub(super) fn local(&self) -> Option<&dyn ExternalStorage> {
        self.backend.has_local().then_some(&*self.storage)
    }

    fn iv_bytes(&self) -> usize {
        if self.cipher.cipher_key.is_empty() {
            0
        } else {
            IV_BYTES
        }
    }

    /// Encodes metadata. If it is encrypted, its IV comes first.
    pub(super) fn seal(&self, meta: &BackupMeta, rng: &Rng) -> anyhow::Result<Vec<u8>> {
        let mut iv = vec![0; self.iv_bytes()];
        rng.fill(&mut iv);
        let encrypted = Cipher::new(&self.cipher, &iv)?.apply(meta.write_to_bytes()?)?;
        Ok([iv, encrypted].concat())
    }

    pub(super) fn unseal(&self, bytes: &[u8]) -> anyhow::Result<BackupMeta> {
        let parse = || {
            let (iv, bytes) = bytes.split_at_checked(self.iv_bytes())?;
            let bytes = Cipher::new(&self.cipher, iv)
                .ok()?
                .apply(bytes.to_vec())
                .ok()?;
            BackupMeta::parse_from_bytes(&bytes)
                .ok()
                .filter(|it| it.get_cluster_id() != 0)
        };
        parse().with_context(|| match self.iv_bytes() {
            0 => format!("failed to read the metadata in {}; if the backup is encrypted, pass --key-file", self.name),
            _ => format!("failed to read the metadata in {}: the key is wrong, or the backup is not encrypted", self.name),
        })
    }

    /// Completes the backup.
    pub(super) fn write_meta(&self, meta: &BackupMeta, rng: &Rng) -> anyhow::Result<()> {
        let bytes = self.seal(meta, rng)?;
        self.storage
            .write_all(META_HASH, hash_line(&bytes).as_bytes())?;
        Ok(self.storage.write_all(META, &bytes)?)
    }

    pub(super) fn read_meta(&self) -> anyhow::Result<BackupMeta> {
        let (name, hash) = (&self.name, self.storage.read_all(META_HASH)?);
        let bytes = self.storage.read_all(META)?;
        let bytes =
            bytes.with_context(|| format!("{name} holds no complete backup: {META} is missing"))?;
        let is_intact = hash
            .as_ref()
            .is_none_or(|it| it == hash_line(&bytes).as_bytes());
        ensure!(
            is_intact,
            "{name}: {META} does not match {META_HASH}, so one of them is damaged"
        );
        let meta = self.unseal(&bytes)?;
        ensure!(
            hash.is_some() || !meta.get_br_version().starts_with(WRITER),
            "{name}: {META_HASH} is missing"
        );
        ensure!(
            meta.get_is_raw_kv() || meta.get_is_txn_kv(),
            "{name} is a backup of TiDB's tables, for which BR is needed"
        );
        Ok(meta)
    }

    /// Reads a file of the backup, and checks its size and its hash.
    pub(super) fn check_file(&self, file: &File) -> anyhow::Result<()> {
        let (mut object, mut hash, mut size) =
            (self.storage.open(file.get_name())?, Sha256::new(), 0);
        while let Some(chunk) = object.next_chunk()? {
            hash.update(&chunk);
            size += chunk.len() as u64;
        }
        let (name, expected) = (file.get_name(), file.get_size());
        ensure!(
            size == expected,
            Damaged(format!("{name} has {size} bytes, not {expected}"))
        );
        ensure!(
            hash.finish() == file.get_sha256(),
            Damaged(format!("{name} does not match its SHA-256"))
        );
        Ok(())
    }

    fn verify(&self) -> anyhow::Result<Output> {
        let meta = self.read_meta()?;
        parts(&meta)?;

        let mut problems = Vec::new();
        for file in meta.get_files() {
            match self.check_file(file) {
                Ok(()) => {}
                Err(error) if is_damage(&error) => problems.push(error.to_string()),
                Err(error) => return Err(error.context(format!("failed to verify {}", self.name))),
            }
        }

        ensure!(
            problems.is_empty(),
            "{} is damaged:\n{}",
            self.name,
            problems.join("\n")
        );
        Ok(self.describe("verified", &meta))
    }

    pub(super) fn describe(&self, result: &str, meta: &BackupMeta) -> Output {
        let (totals, files) = (Totals::of(meta.get_files()), meta.get_files().len());
        let (since, at) = (meta.get_start_version(), meta.get_end_version());
        let consistency = match (meta.get_is_raw_kv(), since) {
            (true, _) => {
                "raw data has no snapshot: each region was read at its own moment".to_owned()
            }
            (false, 0) => format!("snapshot at {}", timestamp::show(at)),
            (false, _) => format!(
                "changes from {} to {}",
                timestamp::show(since),
                timestamp::show(at)
            ),
        };
        let (name, size) = (&self.name, meta.get_backup_size());
        let text = format!(
            "{result} {name}: {totals}; {files} files of {}\n{consistency}",
            rounded(size)
        );
        let json = json!({
            "result": result, "raw": meta.get_is_raw_kv(), "start-ts": since, "end-ts": at,
            "totals": totals, "files": files, "file-bytes": size,
        });
        Output::both(text, json)
    }
}

fn hash_line(meta: &[u8]) -> String {
    format!("{}  {META}\n", hex::encode(sha256(meta)))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use test_tools::object_server::{ObjectServer, Response};

    use super::*;

    const FILE: &str = "/bucket/1/a.sst";

    /// Returns a backup of one file, for a process whose variables name the server and the keys.
    fn backup_on(server: &ObjectServer, stop: Arc<AtomicBool>) -> Archive {
        let runtime = Runtime::system("test", 1).unwrap();
        let environment = Environment::from_iter([
            ("AWS_ENDPOINT_URL", server.endpoint().as_str()),
            ("AWS_REGION", "eu-west-1"),
            ("AWS_ACCESS_KEY_ID", "user"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
        ]);
        let storages = Storages::new(environment, &runtime, stop);
        let archive = Archive::open(&storages, "s3://bucket", &KeyArgs { key_file: None }).unwrap();

        let mut file = File::default();
        file.set_name("1/a.sst".to_owned());
        file.set_size(5);
        file.set_sha256(sha256(b"bytes").to_vec());
        server.put(FILE, b"bytes");

        let mut meta = BackupMeta::default();
        meta.set_cluster_id(1);
        meta.set_is_raw_kv(true);
        meta.mut_files().push(file);
        archive.write_meta(&meta, &runtime.rng).unwrap();

        archive
    }

    #[test]
    fn stores_get_the_endpoint_the_region_and_the_keys_of_the_environment() {
        let server = ObjectServer::start();

        let archive = backup_on(&server, Arc::default());

        let config = archive.backend.get_s3();
        assert_eq!(config.get_endpoint(), server.endpoint());
        assert_eq!(config.get_region(), "eu-west-1");
        assert_eq!(config.get_secret_access_key(), "secret");
    }

    #[test]
    fn unreadable_file_is_not_called_damaged() {
        let server = ObjectServer::start();
        let archive = backup_on(&server, Arc::default());
        let error = || format!("{:#}", archive.verify().unwrap_err());
        archive.verify().unwrap();

        server.put(FILE, b"other");
        assert!(error().contains("is damaged"), "{}", error());

        server.set_fault(|request| (request.path == FILE).then(|| Response::new(403, "")));
        assert!(
            !error().contains("is damaged") && error().contains("403"),
            "{}",
            error()
        );
    }

    #[test]
    fn interrupt_ends_the_wait_for_the_storage() {
        let server = ObjectServer::start();
        let stop = Arc::new(AtomicBool::new(false));
        let archive = backup_on(&server, stop.clone());
        server.set_fault(move |_| {
            stop.store(true, Ordering::Relaxed);
            Some(Response::error(503, "SlowDown"))
        });

        assert!(crate::bulk::is_interruption(&archive.verify().unwrap_err()));
    }
}
