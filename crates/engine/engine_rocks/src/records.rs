//! Finds the first unreadable record of a WAL file or a manifest, which have the same format.
//!
//! Such a file is a sequence of 32 KiB blocks. A record never crosses a block; its header has a
//! masked CRC32C of type and payload (4 bytes), the payload length (2) and the type (1).

use std::io::{self, Read as _, Seek as _, SeekFrom};

use data_files::File;

pub(crate) const BLOCK_BYTES: usize = 32 << 10;
pub(crate) const HEADER_BYTES: usize = 7;
/// The offset of the type in a header. The checksum covers the record from here on.
pub(crate) const TYPE_OFFSET: usize = 6;

/// RocksDB stores a checksum rotated by so many bits, and with this number added.
const MASK_ROTATION: u32 = 15;
const MASK_DELTA: u32 = 0xa282_ead8;

/// Why a record cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Defect {
    /// The file ends inside the record.
    Incomplete,
    /// The length reaches beyond the block or the file, but the checksum fits a shorter record.
    /// An interrupted write does not leave that.
    WrongLength,
    /// The header consists of zeros.
    Zeros,
    /// The checksum or the length is wrong in another way.
    Corrupt,
}

/// Returns the offset and the defect of the first record that cannot be read, from the block at
/// `start` on.
pub(crate) fn first_defect(file: &mut File, mut start: u64) -> io::Result<Option<(u64, Defect)>> {
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    file.seek(SeekFrom::Start(start))?;

    loop {
        block.clear();
        file.by_ref()
            .take(BLOCK_BYTES as u64)
            .read_to_end(&mut block)?;

        // A rest that is too short for a header is padding.
        let mut offset = 0;
        while offset < block.len() && offset + HEADER_BYTES <= BLOCK_BYTES {
            match record_bytes(&block[offset..], BLOCK_BYTES - offset) {
                Ok(bytes) => offset += bytes,
                Err(defect) => return Ok(Some((start + offset as u64, defect))),
            }
        }

        if block.len() < BLOCK_BYTES {
            return Ok(None);
        }
        start += BLOCK_BYTES as u64;
    }
}

/// Verifies the record at the start of `bytes`, which may take `limit` bytes, and returns its size.
fn record_bytes(bytes: &[u8], limit: usize) -> Result<usize, Defect> {
    let header: &[u8; HEADER_BYTES] = bytes.first_chunk().ok_or(Defect::Incomplete)?;
    let [masked_checksum @ .., length_low, length_high, kind] = *header;

    let size = HEADER_BYTES + usize::from(u16::from_le_bytes([length_low, length_high]));
    if size == HEADER_BYTES && kind == 0 {
        return Err(Defect::Zeros);
    }

    let checksum = u32::from_le_bytes(masked_checksum)
        .wrapping_sub(MASK_DELTA)
        .rotate_left(MASK_ROTATION);

    match bytes.get(TYPE_OFFSET..size) {
        Some(checked) if crc32c::crc32c(checked) == checksum => Ok(size),
        Some(_) => Err(Defect::Corrupt),
        None if has_prefix_with(checksum, &bytes[TYPE_OFFSET..]) => Err(Defect::WrongLength),
        None if size > limit => Err(Defect::Corrupt),
        None => Err(Defect::Incomplete),
    }
}

fn has_prefix_with(checksum: u32, bytes: &[u8]) -> bool {
    let mut of_prefix = 0;

    bytes.iter().any(|byte| {
        of_prefix = crc32c::crc32c_append(of_prefix, &[*byte]);
        of_prefix == checksum
    })
}
