//! A piece: the entries of one region, table, column family and operation in one flush.
//!
//! An entry is a key and a value, each after its length as 4 little-endian bytes. The key is
//! encoded and ends in a timestamp. A piece is compressed on its own, and then encrypted.

use engine_traits::Cf;
use external_storage::{Cipher, ExternalStorage, IV_BYTES, sha256};
use kvproto_messages::brpb::{CipherInfo, CompressionType, DataFileInfo, FileType};
use kvproto_messages::encryptionpb::{EncryptionMethod, FileEncryptionInfo};
use kvproto_messages::import_sstpb::KVMeta;
use txn_types::{Key, TimeStamp, WriteRef};

use crate::error::{Error, Result};

/// The fastest level. The log is written all the time, and read rarely.
const ZSTD_LEVEL: i32 = 1;
/// A longer piece is taken for damaged metadata. TiKV's default limit is a quarter of it.
const PIECE_BYTES_MAX: u64 = 1 << 30;

/// The first bytes of TiDB's schema keys and table keys.
const SCHEMA_PREFIX: u8 = b'm';
const TABLE_PREFIX: u8 = b't';
/// In an encoded key, a marker byte follows each group of this many bytes.
const GROUP_BYTES: usize = 8;

/// What the entries of a piece have in common, besides their region.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PieceKind {
    /// Whether they are TiDB's schema.
    pub is_schema: bool,
    /// 0 outside of TiDB's tables.
    table_id: i64,
    is_write_cf: bool,
    is_put: bool,
}

impl PieceKind {
    /// Returns the kind of an entry of the default or the write column family. `value` is `None`
    /// for a delete.
    #[must_use]
    pub fn of(cf: Cf, key: &[u8], value: Option<&[u8]>) -> PieceKind {
        PieceKind {
            is_schema: key.first() == Some(&SCHEMA_PREFIX),
            table_id: table_id_of(key).unwrap_or_default(),
            is_write_cf: cf == Cf::Write,
            is_put: value.is_some(),
        }
    }
}

/// The id follows the prefix, so its last byte lies after the marker of the first group.
fn table_id_of(encoded: &[u8]) -> Option<i64> {
    let (first_group, rest) = encoded.split_first_chunk::<GROUP_BYTES>()?;
    let [TABLE_PREFIX, high_bytes @ ..] = first_group else {
        return None;
    };
    let [u8::MAX, last_byte, ..] = rest else {
        return None;
    };

    let id = [&high_bytes[..], &[*last_byte]].concat();
    codec::number::decode_i64(&mut &id[..]).ok()
}

/// Collects the entries of a piece.
pub struct PieceBuilder {
    kind: PieceKind,
    entries: Vec<u8>,
}

impl PieceBuilder {
    /// Starts an empty piece.
    #[must_use]
    pub fn new(kind: PieceKind) -> PieceBuilder {
        PieceBuilder {
            kind,
            entries: Vec::new(),
        }
    }

    /// Adds an entry, and returns its bytes. The key must end in a timestamp.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> usize {
        let bytes_before = self.entries.len();

        for field in [key, value] {
            let length = u32::try_from(field.len()).expect("a Raft entry is shorter than 4 GiB");
            self.entries.extend(length.to_le_bytes());
            self.entries.extend(field);
        }
        self.entries.len() - bytes_before
    }

    /// Returns the bytes to store, and their description without a place and a region.
    pub fn seal(
        &self,
        compression: CompressionType,
        cipher: &CipherInfo,
        iv: [u8; IV_BYTES],
    ) -> Result<(Vec<u8>, DataFileInfo)> {
        let mut info = self.describe()?;
        info.set_compression_type(compression);

        let compressed = match compression {
            CompressionType::UNKNOWN => self.entries.clone(),
            CompressionType::ZSTD => zstd::bulk::compress(&self.entries, ZSTD_LEVEL)
                .map_err(|error| Error::Unsupported(format!("compression failed: {error}")))?,
            other => return Err(unsupported_compression(other)),
        };
        if !encrypts(cipher) {
            return Ok((compressed, info));
        }

        let encrypted = Cipher::new(cipher, &iv)?.apply(compressed)?;
        let encryption = info.mut_file_encryption_info();
        encryption.mut_plain_text_data_key();
        encryption.set_encryption_method(cipher.get_cipher_type());
        encryption.set_file_iv(iv.to_vec());
        encryption.set_checksum(sha256(&encrypted).to_vec());
        Ok((encrypted, info))
    }

    fn describe(&self) -> Result<DataFileInfo> {
        let kind = self.kind;
        let mut info = DataFileInfo::default();
        let mut bounds: Option<(&[u8], &[u8])> = None;
        let mut min_ts = TimeStamp::max();
        let mut min_start_ts = TimeStamp::max();

        for (key, value) in Entries(&self.entries) {
            let ts = Key::decode_ts_from(key).map_err(|error| Error::Damaged(error.to_string()))?;
            min_ts = min_ts.min(ts);
            info.max_ts = info.max_ts.max(ts.into_inner());

            // A restore reads the long values from this timestamp on.
            let record = kind
                .is_write_cf
                .then(|| WriteRef::parse(value).ok())
                .flatten();
            min_start_ts = min_start_ts.min(record.map_or(ts, |record| record.start_ts));

            let (least, greatest) = bounds.unwrap_or((key, key));
            bounds = Some((least.min(key), greatest.max(key)));

            let mut crc = crc64fast::Digest::new();
            crc.write(key);
            crc.write(value);
            info.crc64xor ^= crc.sum64();
            info.number_of_entries += 1;
        }

        let (least, greatest) = bounds.unwrap_or_default();
        info.set_start_key(least.to_vec());
        info.set_end_key(greatest.to_vec());
        info.set_min_ts(min_ts.into_inner());
        info.set_min_begin_ts_in_default_cf(min_start_ts.into_inner());
        info.set_length(self.entries.len() as u64);
        info.set_sha256(sha256(&self.entries).to_vec());

        let cf = if kind.is_write_cf {
            Cf::Write
        } else {
            Cf::Default
        };
        info.set_cf(cf.name().to_owned());
        info.set_field_type(if kind.is_put {
            FileType::Put
        } else {
            FileType::Delete
        });
        info.set_is_meta(kind.is_schema);
        info.set_table_id(kind.table_id);
        Ok(info)
    }
}

pub(crate) fn encrypts(cipher: &CipherInfo) -> bool {
    !matches!(
        cipher.get_cipher_type(),
        EncryptionMethod::UNKNOWN | EncryptionMethod::PLAINTEXT
    )
}

fn unsupported_compression(compression: CompressionType) -> Error {
    Error::Unsupported(format!("a log cannot be compressed with {compression:?}"))
}

/// Where a piece is, and what it must be.
pub struct PieceLocation<'a> {
    object: &'a str,
    offset: u64,
    /// 0 if the piece is the whole object, as in the first version of the metadata.
    stored_bytes: u64,
    plain_bytes: u64,
    sha256: &'a [u8],
    compression: CompressionType,
    encryption: Option<&'a FileEncryptionInfo>,
}

impl<'a> PieceLocation<'a> {
    /// Locates a piece that the metadata lists in `object`.
    #[must_use]
    pub fn of_info(object: &'a str, info: &'a DataFileInfo) -> Self {
        PieceLocation {
            object,
            offset: info.range_offset,
            stored_bytes: info.range_length,
            plain_bytes: info.length,
            sha256: &info.sha256,
            compression: info.compression_type,
            encryption: info.file_encryption_info.as_ref(),
        }
    }

    /// Locates a piece that BR asks a store to apply.
    #[must_use]
    pub fn of_request(meta: &'a KVMeta) -> Self {
        PieceLocation {
            object: &meta.name,
            offset: meta.range_offset,
            stored_bytes: meta.range_length,
            plain_bytes: meta.length,
            sha256: &meta.sha256,
            compression: meta.compression_type,
            encryption: meta.file_encryption_info.as_ref(),
        }
    }

    fn damaged(&self, problem: &str) -> Error {
        Error::Damaged(format!(
            "the piece at byte {} of {} {problem}",
            self.offset, self.object
        ))
    }

    fn decrypt(&self, stored: Vec<u8>, cipher: &CipherInfo) -> Result<Vec<u8>> {
        let Some(encryption) = self.encryption else {
            return Ok(stored);
        };

        if encryption.has_master_key_based() {
            let reason = "a log that is encrypted with master keys is not supported";
            return Err(Error::Unsupported(reason.to_owned()));
        }
        if !encrypts(cipher) {
            return Err(self.damaged("is encrypted, but no key was given"));
        }
        if !encryption.checksum.is_empty() && encryption.checksum != sha256(&stored) {
            return Err(self.damaged("does not match the SHA-256 of its ciphertext"));
        }

        let cipher = Cipher::new(cipher, &encryption.file_iv);
        let decrypted = cipher.and_then(|mut cipher| cipher.apply(stored));
        decrypted.map_err(|error| self.damaged(&format!("cannot be decrypted: {error}")))
    }
}

/// Reads a piece, and checks it.
pub fn read_piece(
    storage: &dyn ExternalStorage,
    location: &PieceLocation<'_>,
    cipher: &CipherInfo,
) -> Result<Piece> {
    if location.plain_bytes.max(location.stored_bytes) > PIECE_BYTES_MAX {
        return Err(location.damaged("has more than 1 GiB"));
    }

    let stored_bytes = match location.stored_bytes {
        0 => location.plain_bytes,
        bytes => bytes,
    };
    let range = location.offset..location.offset.saturating_add(stored_bytes);
    let stored = storage.read_range(location.object, range)?;
    if (stored.len() as u64) < location.stored_bytes {
        return Err(location.damaged("is cut short"));
    }

    let unreadable = match location.encryption {
        Some(_) => "is damaged, or the key is wrong",
        None => "is damaged",
    };
    let compressed = location.decrypt(stored, cipher)?;
    let entries = match location.compression {
        CompressionType::UNKNOWN => compressed,
        CompressionType::ZSTD => zstd::bulk::decompress(&compressed, location.plain_bytes as usize)
            .map_err(|_| location.damaged(unreadable))?,
        other => return Err(unsupported_compression(other)),
    };

    let has_its_hash = location.sha256.is_empty() || location.sha256 == sha256(&entries);
    let mut unread = Entries(&entries);
    unread.by_ref().for_each(drop);

    match has_its_hash && entries.len() as u64 == location.plain_bytes && unread.0.is_empty() {
        true => Ok(Piece(entries)),
        false => Err(location.damaged(unreadable)),
    }
}

/// The entries of a piece that has passed its checks.
pub struct Piece(Vec<u8>);

impl Piece {
    /// Returns its keys and values, in the order in which they were logged.
    #[must_use]
    pub fn entries(&self) -> Entries<'_> {
        Entries(&self.0)
    }
}

/// An iterator over entries. It ends before an entry that is incomplete.
pub struct Entries<'a>(&'a [u8]);

fn split_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

impl<'a> Iterator for Entries<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let (key, rest) = split_field(self.0)?;
        let (value, rest) = split_field(rest)?;

        self.0 = rest;
        Some((key, value))
    }
}

#[cfg(test)]
mod tests;
