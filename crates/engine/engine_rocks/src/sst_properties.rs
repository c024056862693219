//! Reads the table properties of an SST, which RocksDB's C API offers only summed over a level.
//!
//! The footer of a block-based table locates the metaindex block, which locates the properties
//! block. Neither block is compressed. Checksums are not verified here: RocksDB has done so when it
//! opened the file, and nothing that is read here reaches a client.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use data_files::File;

use crate::blobs::{self, BlobReferences};

const FOOTER_BYTES: u64 = 53;
/// The offset of the format version in the footer.
const FORMAT_VERSION_AT: usize = 41;
/// Up to this format version, the footer has the metaindex handle at [`METAINDEX_HANDLE_AT`].
const LAST_VERSION_WITH_HANDLE: u32 = 5;
const METAINDEX_HANDLE_AT: usize = 1;
/// Later footers have only the size of the metaindex block, which precedes them.
const METAINDEX_SIZE_AT: usize = 13;

/// The compression type and the checksum that follow each block.
const BLOCK_TRAILER_BYTES: u64 = 5;
/// A larger metaindex or properties block is taken for corrupt. The blob references of an SST take
/// about 10 MB for each TB of blobs.
const BLOCK_BYTES_MAX: u64 = 256 << 20;
/// The bits of a block's last word that count its restart points. The others are flags.
const RESTART_COUNT_MASK: u32 = (1 << 28) - 1;

/// The sequence number and the type, which RocksDB appends to each key and counts in its size.
const KEY_SUFFIX_BYTES: u64 = 8;

/// What an SST holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SstProperties {
    /// The bytes of keys and values before compression, without blobs.
    pub(crate) data_bytes: u64,
    /// The estimated number of live keys.
    pub(crate) keys: u64,
    /// `None` if the SST points to no blob.
    pub(crate) blobs: Option<Arc<BlobReferences>>,
}

impl SstProperties {
    /// Returns `None` if the file is malformed.
    pub(crate) fn read(file: &File) -> Option<Self> {
        let metaindex = metaindex_handle(file)?.read_entries(file)?;
        let handle = BlockHandle::decode(metaindex.get(b"rocksdb.properties".as_slice())?)?;
        let properties = handle.read_entries(file)?;

        let number = |name: &str| take_varint(&mut properties.get(name.as_bytes())?.as_slice());
        let entries = number("rocksdb.num.entries")?;
        let deletions = number("rocksdb.deleted.keys")?;
        let suffix_bytes = entries.checked_mul(KEY_SUFFIX_BYTES)?;
        let key_bytes = number("rocksdb.raw.key.size")?.saturating_sub(suffix_bytes);
        let value_bytes = number("rocksdb.raw.value.size")?;

        let blobs = match properties.get(blobs::PROPERTY_NAME.to_bytes()) {
            Some(property) => Some(Arc::new(BlobReferences::decode(property)?)),
            None => None,
        };

        Some(SstProperties {
            blobs,
            data_bytes: key_bytes.checked_add(value_bytes)?,
            // A deletion is an entry, and hides another one.
            keys: entries.saturating_sub(deletions.saturating_mul(2)),
        })
    }
}

fn metaindex_handle(file: &File) -> Option<BlockHandle> {
    let footer_at = file.size().ok()?.checked_sub(FOOTER_BYTES)?;
    let mut footer = [0; FOOTER_BYTES as usize];
    file.read_exact_at(&mut footer, footer_at).ok()?;
    let word_at = |offset: usize| Some(u32::from_le_bytes(*footer[offset..].first_chunk()?));

    if word_at(FORMAT_VERSION_AT)? <= LAST_VERSION_WITH_HANDLE {
        return BlockHandle::decode(&footer[METAINDEX_HANDLE_AT..]);
    }

    let size = u64::from(word_at(METAINDEX_SIZE_AT)?);
    let offset = footer_at.checked_sub(size + BLOCK_TRAILER_BYTES)?;
    Some(BlockHandle { offset, size })
}

/// The position of a block in its file.
struct BlockHandle {
    offset: u64,
    size: u64,
}

impl BlockHandle {
    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let offset = take_varint(&mut bytes)?;
        let size = take_varint(&mut bytes)?;
        Some(BlockHandle { offset, size })
    }

    fn read_entries(&self, file: &File) -> Option<BTreeMap<Vec<u8>, Vec<u8>>> {
        if self.size > BLOCK_BYTES_MAX {
            return None;
        }
        let mut block = vec![0; self.size as usize];
        file.read_exact_at(&mut block, self.offset).ok()?;

        // The entries are followed by the offsets of the restart points, and by their number.
        let (body, last_word) = block.split_last_chunk()?;
        let restart_count = u32::from_le_bytes(*last_word) & RESTART_COUNT_MASK;
        let restart_bytes = restart_count as usize * size_of::<u32>();
        let mut rest = &body[..body.len().checked_sub(restart_bytes)?];

        let mut entries = BTreeMap::new();
        let mut key = Vec::new();
        while !rest.is_empty() {
            // A key omits the prefix that it shares with the previous one.
            let shared_len = take_varint(&mut rest)? as usize;
            let unshared_len = take_varint(&mut rest)? as usize;
            let value_len = take_varint(&mut rest)? as usize;

            key.truncate(shared_len);
            key.extend_from_slice(rest.split_off(..unshared_len)?);
            entries.insert(key.clone(), rest.split_off(..value_len)?.to_vec());
        }
        Some(entries)
    }
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    codec::number::decode_var_u64(bytes).ok()
}
