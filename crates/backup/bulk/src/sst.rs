//! Reads the entries of a backup's SST without RocksDB, which the tools do not link.
//!
//! It knows only what a store writes for the base of a log: a block-based table of format 5, with
//! one index block whose keys share no prefixes, and with zstd or no compression. The caller has
//! checked the file's SHA-256, so the checksums of the blocks are skipped.

use std::ops::Range;

use codec::number::decode_var_u64;

use crate::{Error, Result};

const FOOTER_BYTES: usize = 53;
/// The footer ends in the format version and the magic number.
const FOOTER_SUFFIX: [u8; 12] = [5, 0, 0, 0, 0xf7, 0xcf, 0xf4, 0x85, 0xb7, 0x41, 0xe2, 0x88];

/// The byte after a block.
const UNCOMPRESSED: u8 = 0;
const ZSTD: u8 = 7;
const BLOCK_BYTES_MAX: usize = 1 << 30;

/// The bits of a block's last word that count its restart points.
const RESTART_COUNT_MASK: u32 = (1 << 28) - 1;

/// A store puts its data prefix before each key, and RocksDB a sequence number and a type after it.
const KEY_PREFIX_BYTES: usize = 1;
const KEY_SUFFIX_BYTES: usize = 8;

/// A cursor before the first entry, or on one.
#[derive(Default)]
pub(crate) struct SstReader {
    file: Vec<u8>,
    unread_blocks: std::vec::IntoIter<Range<usize>>,
    /// The entries of the current block.
    block: Vec<u8>,
    key: Vec<u8>,
    /// Within the block. The next entry follows it.
    value: Range<usize>,
}

fn unreadable() -> Error {
    Error::Unsupported("a file of the base backup has an unknown format".to_owned())
}

fn take_length(bytes: &mut &[u8]) -> Option<usize> {
    decode_var_u64(bytes).ok()?.try_into().ok()
}

fn take_handle(bytes: &mut &[u8]) -> Option<Range<usize>> {
    let offset = take_length(bytes)?;
    Some(offset..offset.checked_add(take_length(bytes)?)?)
}

/// Returns the entries of a block, without the restart points that follow them.
fn read_block(file: &[u8], handle: Range<usize>) -> Option<Vec<u8>> {
    let compression = *file.get(handle.end)?;
    let mut stored = file.get(handle)?;

    let mut block = match compression {
        UNCOMPRESSED => stored.to_vec(),
        ZSTD => {
            let bytes = take_length(&mut stored).filter(|bytes| *bytes <= BLOCK_BYTES_MAX)?;
            zstd::bulk::decompress(stored, bytes).ok()?
        }
        _ => return None,
    };

    let restarts = u32::from_le_bytes(*block.last_chunk()?) & RESTART_COUNT_MASK;
    let trailing_bytes = (restarts as usize + 1) * size_of::<u32>();
    block.truncate(block.len().checked_sub(trailing_bytes)?);
    Some(block)
}

fn data_blocks(file: &[u8]) -> Option<Vec<Range<usize>>> {
    let footer = file.last_chunk::<FOOTER_BYTES>()?;
    let (_checksum_type, mut handles) = footer.strip_suffix(&FOOTER_SUFFIX)?.split_first()?;
    let _metaindex = take_handle(&mut handles)?;
    let index = read_block(file, take_handle(&mut handles)?)?;

    let mut blocks = Vec::new();
    let mut unread = index.as_slice();
    while !unread.is_empty() {
        take_length(&mut unread).filter(|shared_bytes| *shared_bytes == 0)?;
        let key_bytes = take_length(&mut unread)?;

        unread = unread.get(key_bytes..)?;
        blocks.push(take_handle(&mut unread)?);
    }
    Some(blocks)
}

impl SstReader {
    pub(crate) fn new(file: Vec<u8>) -> Result<SstReader> {
        Ok(SstReader {
            unread_blocks: data_blocks(&file).ok_or_else(unreadable)?.into_iter(),
            file,
            ..SstReader::default()
        })
    }

    /// Moves to the next entry. Returns false at the end.
    pub(crate) fn advance(&mut self) -> Result<bool> {
        while self.value.end == self.block.len() {
            let Some(handle) = self.unread_blocks.next() else {
                return Ok(false);
            };

            self.block = read_block(&self.file, handle).ok_or_else(unreadable)?;
            self.value = 0..0;
        }

        self.parse_entry().ok_or_else(unreadable)?;
        Ok(true)
    }

    fn parse_entry(&mut self) -> Option<()> {
        let mut unread = &self.block[self.value.end..];
        let shared_bytes = take_length(&mut unread)?;
        let own_bytes = take_length(&mut unread)?;
        let value_bytes = take_length(&mut unread)?;

        self.key.truncate(shared_bytes);
        self.key.extend_from_slice(unread.split_off(..own_bytes)?);

        let value_at = self.block.len() - unread.len();
        self.value = value_at..value_at + unread.get(..value_bytes)?.len();
        (self.key.len() >= KEY_PREFIX_BYTES + KEY_SUFFIX_BYTES).then_some(())
    }

    /// Returns the key as a region has it.
    pub(crate) fn key(&self) -> &[u8] {
        &self.key[KEY_PREFIX_BYTES..self.key.len() - KEY_SUFFIX_BYTES]
    }

    pub(crate) fn value(&self) -> &[u8] {
        &self.block[self.value.clone()]
    }
}
