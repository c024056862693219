//! The table property in which an SST describes the blobs that it points to.
//!
//! RocksDB knows only the total size of all blob files. The property gives the size by key range,
//! and the files that the SST depends on. Its format, with varints for all numbers:
//!
//! - the number of blob files, and the number of each;
//! - then spans until the end: the length and the bytes of the last key, the bytes of all blobs,
//!   and the file, offset and bytes of the last blob.
//!
//! Each run of consecutive blobs has a span for each size class. Otherwise a large blob would end
//! most spans, and stand for small ones that have compressed a hundred times better.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CStr;

use codec::number::{decode_var_u64, encode_var_u64};

use super::FileNumber;

pub(crate) const PROPERTY_NAME: &CStr = c"tikv.blob-references";

/// The type of a blob index that has a file number, an offset and a size. RocksDB's other types
/// belong to its legacy BlobDB.
const PLAIN_BLOB_INDEX: u8 = 1;
/// The bytes that precede the key and the value of a blob in its file.
const RECORD_HEADER_BYTES: u64 = 32;

/// The stored sizes of the blobs in one size class differ by less than this factor.
const SIZE_CLASS_FACTOR: u64 = 8;

/// A run ends at this fraction of the bytes before it, so that a small SST is described finely.
const SPAN_FRACTION: u64 = 64;
const SPAN_BYTES_MAX: u64 = 4 << 20;
/// Without this limit, a span of blobs that compress well could cover several regions.
const SPAN_BLOBS_MAX: u32 = 128;

/// The place of one blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Blob {
    pub(super) file: FileNumber,
    /// Where the compressed value begins.
    pub(super) offset: u64,
    /// The space in the file, with the header and the key.
    pub(super) bytes: u64,
}

impl Blob {
    pub(super) fn size_class(self) -> u32 {
        self.bytes.max(1).ilog(SIZE_CLASS_FACTOR)
    }

    fn from_index(key: &[u8], blob_index: &[u8]) -> Option<Blob> {
        let mut fields = blob_index.strip_prefix(&[PLAIN_BLOB_INDEX])?;

        let mut blob = Blob::decode(&mut fields)?;
        blob.bytes += RECORD_HEADER_BYTES + key.len() as u64;
        Some(blob)
    }

    fn decode(input: &mut &[u8]) -> Option<Blob> {
        Some(Blob {
            file: take_varint(input)?,
            offset: take_varint(input)?,
            bytes: take_varint(input)?,
        })
    }
}

/// Nearby blobs of an SST. In an estimate, they all count for the last key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Span {
    last_key: Vec<u8>,
    /// The space in the blob files.
    pub(super) bytes: u64,
    pub(super) last_blob: Blob,
}

impl Span {
    fn encode(&self, output: &mut Vec<u8>) {
        encode_var_u64(output, self.last_key.len() as u64);
        output.extend_from_slice(&self.last_key);
        encode_var_u64(output, self.bytes);

        encode_var_u64(output, self.last_blob.file);
        encode_var_u64(output, self.last_blob.offset);
        encode_var_u64(output, self.last_blob.bytes);
    }

    fn decode(input: &mut &[u8]) -> Option<Span> {
        let key_len = take_varint(input)? as usize;

        Some(Span {
            last_key: input.split_off(..key_len)?.to_vec(),
            bytes: take_varint(input)?,
            last_blob: Blob::decode(input)?,
        })
    }
}

/// The decoded property.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BlobReferences {
    /// Ascending.
    files: Vec<FileNumber>,
    /// In key order.
    spans: Vec<Span>,
    /// The space that all blobs of the SST take in their files.
    pub(super) bytes: u64,
}

impl BlobReferences {
    /// Returns `None` if the property is malformed.
    pub(crate) fn decode(mut property: &[u8]) -> Option<BlobReferences> {
        let mut files = Vec::new();
        for _ in 0..take_varint(&mut property)? {
            files.push(take_varint(&mut property)?);
        }

        let mut spans = Vec::new();
        let mut bytes = 0_u64;
        while !property.is_empty() {
            let span = Span::decode(&mut property)?;
            bytes = bytes.checked_add(span.bytes)?;
            spans.push(span);
        }

        Some(BlobReferences {
            files,
            spans,
            bytes,
        })
    }

    pub(crate) fn points_into(&self, file: FileNumber) -> bool {
        self.files.binary_search(&file).is_ok()
    }

    /// Returns the spans that count for `[start, end)`.
    pub(super) fn spans_in(&self, start: &[u8], end: &[u8]) -> &[Span] {
        let count_below = |bound: &[u8]| {
            self.spans
                .partition_point(|span| span.last_key.as_slice() < bound)
        };

        let in_range = self.spans.get(count_below(start)..count_below(end));
        in_range.unwrap_or_default()
    }
}

/// Builds the property while RocksDB writes an SST.
#[derive(Default)]
pub(super) struct Collector {
    files: BTreeSet<FileNumber>,
    encoded_spans: Vec<u8>,
    /// The bytes of the blobs in `encoded_spans`.
    closed_bytes: u64,
    /// The spans of the current run, by size class.
    open_spans: BTreeMap<u32, Span>,
    /// The number of blobs in `open_spans`.
    open_blobs: u32,
    property: Vec<u8>,
}

impl Collector {
    /// Adds the next blob in key order.
    pub(super) fn add(&mut self, key: &[u8], blob_index: &[u8]) {
        // RocksDB decodes the index too, and fails the flush or the compaction.
        let Some(blob) = Blob::from_index(key, blob_index) else {
            return;
        };
        self.files.insert(blob.file);

        let span = self.open_spans.entry(blob.size_class()).or_insert(Span {
            last_key: Vec::new(),
            bytes: 0,
            last_blob: blob,
        });
        key.clone_into(&mut span.last_key);
        span.bytes += blob.bytes;
        span.last_blob = blob;
        self.open_blobs += 1;

        let bytes_max = SPAN_BYTES_MAX.min(self.closed_bytes / SPAN_FRACTION);
        let open_bytes: u64 = self.open_spans.values().map(|span| span.bytes).sum();
        if open_bytes >= bytes_max || self.open_blobs == SPAN_BLOBS_MAX {
            self.close_run();
        }
    }

    fn close_run(&mut self) {
        let mut spans = Vec::from_iter(std::mem::take(&mut self.open_spans).into_values());
        spans.sort_by(|left, right| left.last_key.cmp(&right.last_key));

        for span in spans {
            span.encode(&mut self.encoded_spans);
            self.closed_bytes += span.bytes;
        }
        self.open_blobs = 0;
    }

    /// Returns the property, which is empty for an SST without blobs.
    pub(super) fn finish(&mut self) -> &[u8] {
        self.close_run();
        self.property.clear();

        if !self.files.is_empty() {
            encode_var_u64(&mut self.property, self.files.len() as u64);
            for file in &self.files {
                encode_var_u64(&mut self.property, *file);
            }
            self.property.extend_from_slice(&self.encoded_spans);
        }
        &self.property
    }
}

fn take_varint(input: &mut &[u8]) -> Option<u64> {
    decode_var_u64(input).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LZ4: u8 = 4;

    fn blob_index(file: FileNumber, offset: u64, size: u64) -> Vec<u8> {
        let mut index = vec![PLAIN_BLOB_INDEX];
        for field in [file, offset, size] {
            encode_var_u64(&mut index, field);
        }
        index.push(LZ4);
        index
    }

    #[test]
    fn property_has_a_stable_format() {
        let mut collector = Collector::default();
        collector.add(b"a", &blob_index(9, 63, 10));
        collector.add(b"bc", &blob_index(7, 64, 20));

        let files = [2, 7, 9];
        let first_span = [1, b'a', 43, 9, 63, 43];
        let second_span = [2, b'b', b'c', 54, 7, 64, 54];
        let property = collector.finish();
        assert_eq!(property, [&files[..], &first_span, &second_span].concat());

        let references = BlobReferences::decode(property).unwrap();
        assert_eq!(references.bytes, 43 + 54);
        assert!(references.points_into(7));
        assert!(!references.points_into(8));

        let truncated = &property[..property.len() - 1];
        assert_eq!(BlobReferences::decode(truncated), None);
    }

    #[test]
    fn large_sst_has_few_spans_that_measure_a_range_closely() {
        const BLOBS: u32 = 100_000;
        const SIZE: u64 = 64 << 10;

        let mut collector = Collector::default();
        for number in 0..BLOBS {
            collector.add(&number.to_be_bytes(), &blob_index(1, 0, SIZE));
        }
        let references = BlobReferences::decode(collector.finish()).unwrap();
        assert!(references.spans.len() < 2_000);

        let spans = references.spans_in(&50_000_u32.to_be_bytes(), &54_000_u32.to_be_bytes());
        let bytes: u64 = spans.iter().map(|span| span.bytes).sum();
        assert!(bytes.abs_diff(4_000 * SIZE) < SPAN_BYTES_MAX + SIZE);
    }
}
