//! The file with the data keys of a directory, which the master key wraps.
//!
//! | bytes | field |
//! |---|---|
//! | 16 | the magic |
//! | 4 | the version, big-endian |
//! | 12 | the nonce |
//! | 16 | the tag |
//! | any | the data keys as JSON, encrypted with AES-256-GCM |
//! | 4 | the CRC32 of all that, big-endian |
//!
//! The tag alone could not tell a wrong master key from a damaged file. The checksum does.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use openssl::rand::rand_bytes;
use openssl::symm::{Cipher, decrypt_aead, encrypt_aead};
use serde::{Deserialize, Serialize};

use crate::config::Method;
use crate::directory;
use crate::error::{Error, Result};
use crate::master_key::MasterKey;

const MAGIC: &[u8; 16] = b"\x89tikv-data-keys\n";
const VERSION: u32 = 1;
const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;
const OWNER_ONLY: u32 = 0o600;

/// It must not implement `Debug`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct DataKey {
    /// It is random, so that a file from another directory names no key of this one.
    pub(crate) id: u64,
    pub(crate) method: Method,
    pub(crate) secret: Vec<u8>,
    pub(crate) created_at_ms: u64,
}

/// The content of a key file whose checksum is right.
pub(crate) struct WrappedKeys {
    nonce: [u8; NONCE_BYTES],
    tag: [u8; TAG_BYTES],
    ciphertext: Vec<u8>,
}

impl WrappedKeys {
    /// Returns `None` if there is no file at `path`.
    pub(crate) fn read(path: &Path) -> Result<Option<WrappedKeys>> {
        let content = match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            content => content.map_err(Error::at(path))?,
        };

        let path = path.to_owned();
        match WrappedKeys::decode(&content) {
            Some((VERSION, keys)) => Ok(Some(keys)),
            Some((found, _)) => Err(Error::LaterFormat { path, found }),
            None => Err(Error::Corrupt {
                path,
                reason: "its checksum is wrong; restore the newest copy of it",
            }),
        }
    }

    /// Returns the version and the keys, or `None` if the checksum is wrong.
    fn decode(content: &[u8]) -> Option<(u32, WrappedKeys)> {
        let (checked, checksum) = content.split_last_chunk()?;
        if crc32fast::hash(checked) != u32::from_be_bytes(*checksum) {
            return None;
        }

        let rest = checked.strip_prefix(MAGIC)?;
        let (version, rest) = rest.split_first_chunk()?;
        let (nonce, rest) = rest.split_first_chunk()?;
        let (tag, ciphertext) = rest.split_first_chunk()?;

        let keys = WrappedKeys {
            nonce: *nonce,
            tag: *tag,
            ciphertext: ciphertext.to_vec(),
        };
        Some((u32::from_be_bytes(*version), keys))
    }

    /// Returns the keys, oldest first, or `None` if another master key has wrapped them.
    pub(crate) fn open(&self, master_key: &MasterKey) -> Option<Vec<DataKey>> {
        let json = decrypt_aead(
            Cipher::aes_256_gcm(),
            &master_key.0,
            Some(&self.nonce),
            &preamble(),
            &self.ciphertext,
            &self.tag,
        );

        serde_json::from_slice(&json.ok()?).ok()
    }
}

/// Returns the fields that the tag covers besides the keys.
fn preamble() -> Vec<u8> {
    [MAGIC.as_slice(), &VERSION.to_be_bytes()].concat()
}

fn encode(keys: &[DataKey], master_key: &MasterKey) -> Result<Vec<u8>> {
    let json = serde_json::to_vec(keys).expect("a data key has no map");

    let mut nonce = [0; NONCE_BYTES];
    rand_bytes(&mut nonce)?;

    let mut tag = [0; TAG_BYTES];
    let ciphertext = encrypt_aead(
        Cipher::aes_256_gcm(),
        &master_key.0,
        Some(&nonce),
        &preamble(),
        &json,
        &mut tag,
    )?;

    let mut content = [preamble().as_slice(), &nonce, &tag, &ciphertext].concat();
    let checksum = crc32fast::hash(&content);
    content.extend(checksum.to_be_bytes());
    Ok(content)
}

/// Replaces the key file atomically and durably. After an error it has the old or the new content.
pub(crate) fn write(path: &Path, keys: &[DataKey], master_key: &MasterKey) -> Result<()> {
    let content = encode(keys, master_key)?;

    directory::replace(path, |staged| {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true);

        let written = options.mode(OWNER_ONLY).open(staged).and_then(|mut file| {
            file.write_all(&content)?;
            file.sync_all()
        });
        written.map_err(Error::at(staged))
    })
}
