//! A backup in its storage: the metadata in BR's format, its encryption, and the checks of its
//! files.
//!
//! `backupmeta` is written last, so a storage without it holds no backup. BR does not record the
//! range of a transactional backup, so a [`Manifest`] is kept in the free text `backup_result`.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use external_storage::{Cipher, ExternalStorage, IV_BYTES, Sha256, sha256};
use kvproto::brpb::{BackupMeta, CipherInfo, File, StorageBackend};
use kvproto::encryptionpb::EncryptionMethod;
use protobuf::Message as _;
use runtime::Rng;
use serde::{Deserialize, Serialize};
use serde_json::json;
use txn_types::KeyRange;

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
    pub(super) backend: StorageBackend,
    pub(super) storage: Arc<dyn ExternalStorage>,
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

/// Parses a location. Credentials in the environment are passed on to the stores, as BR does.
pub(super) fn backend_of(url: &str) -> anyhow::Result<StorageBackend> {
    let mut backend = external_storage::parse_url(url)?;
    if backend.has_s3() && backend.get_s3().get_access_key().is_empty() {
        let (s3, variable) = (backend.mut_s3(), |name| {
            std::env::var(name).unwrap_or_default()
        });
        s3.set_access_key(variable("AWS_ACCESS_KEY_ID"));
        s3.set_secret_access_key(variable("AWS_SECRET_ACCESS_KEY"));
        s3.set_session_token(variable("AWS_SESSION_TOKEN"));
    }
    Ok(backend)
}

impl Archive {
    pub(super) fn open(url: &str, key: &KeyArgs) -> anyhow::Result<Archive> {
        let backend = backend_of(url)?;
        Ok(Archive {
            name: external_storage::describe(&backend),
            storage: external_storage::open(&backend)?,
            cipher: cipher_of(key)?,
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
        ensure!(size == expected, "{name} has {size} bytes, not {expected}");
        ensure!(
            hash.finish() == file.get_sha256(),
            "{name} does not match its SHA-256"
        );
        Ok(())
    }

    /// Runs `backup verify`.
    pub(super) fn verify(&self) -> anyhow::Result<Output> {
        let meta = self.read_meta()?;
        parts(&meta)?;
        let problems = meta
            .get_files()
            .iter()
            .filter_map(|it| self.check_file(it).err());
        let problems: Vec<_> = problems.map(|it| it.to_string()).collect();
        match problems.is_empty() {
            true => Ok(self.describe("verified", &meta)),
            false => Err(anyhow!(
                "{} is damaged:\n{}",
                self.name,
                problems.join("\n")
            )),
        }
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
