//! Encodes the rows of a `KvScan` while the scanner lends them.
//!
//! A `KvPair` message takes two allocations and two passes over its fields on the gRPC thread. So
//! the response carries its pairs as encoded fields, which are the same on the wire.

use std::collections::HashMap;

use codec::number::encode_var_u64;
use kvproto::kvrpcpb::{KvPair, ScanResponse};
use mvcc::Row;
use protobuf::{Message as _, UnknownValues};
use storage::{Error, ScanRows};

use crate::errors;

/// The field number of `ScanResponse.pairs`.
const PAIRS: u32 = 2;
/// The tags of `KvPair.key`, `KvPair.value` and `KvPair.commit_ts`.
const KEY_TAG: u8 = 2 << 3 | 2;
const VALUE_TAG: u8 = 3 << 3 | 2;
const COMMIT_TS_TAG: u8 = 4 << 3;
/// The most bytes that these tags, two lengths and a timestamp take.
const FRAME_BYTES_MAX: usize = 3 + 5 + 5 + 10;

#[derive(Default)]
pub(crate) struct EncodedRows {
    pairs: Vec<Vec<u8>>,
    /// The errors, each with its position in `pairs`.
    locked: Vec<(usize, Error)>,
}

fn encode_pair(key: &[u8], value: &[u8], commit_ts: u64) -> Vec<u8> {
    let mut pair = Vec::with_capacity(key.len() + value.len() + FRAME_BYTES_MAX);
    for (tag, bytes) in [(KEY_TAG, key), (VALUE_TAG, value)] {
        if !bytes.is_empty() {
            pair.push(tag);
            encode_var_u64(&mut pair, bytes.len() as u64);
            pair.extend_from_slice(bytes);
        }
    }
    if commit_ts != 0 {
        pair.push(COMMIT_TS_TAG);
        encode_var_u64(&mut pair, commit_ts);
    }
    pair
}

impl ScanRows for EncodedRows {
    fn push_row(&mut self, row: Row<'_>) {
        let commit_ts = row.commit_ts.unwrap_or_default().into_inner();
        self.pairs.push(encode_pair(row.key, row.value, commit_ts));
    }

    fn push_locked(&mut self, error: Error) {
        self.locked.push((self.pairs.len(), error));
        self.pairs.push(Vec::new());
    }
}

impl EncodedRows {
    /// Makes the rows the pairs of `response`.
    pub(crate) fn fill(mut self, response: &mut ScanResponse, region_id: u64) {
        for (position, error) in self.locked {
            // The key is in the error; clients take it from there.
            let mut pair = KvPair::default();
            pair.set_error(errors::pair_error(&error, region_id));
            self.pairs[position] = pair.write_to_bytes().expect("no field is required");
        }
        let values = UnknownValues {
            length_delimited: self.pairs,
            ..UnknownValues::default()
        };
        let fields = response
            .mut_unknown_fields()
            .fields
            .get_or_insert_with(|| Box::new(HashMap::default()));
        fields.insert(PAIRS, values);
    }
}

#[cfg(test)]
mod tests {
    use kvproto::kvrpcpb::LockInfo;

    use super::*;

    #[test]
    fn encoded_rows_are_the_bytes_of_the_same_pairs() {
        let (mut rows, mut expected) = (EncodedRows::default(), ScanResponse::default());
        for (length, commit_ts) in [(0, 0), (1, 1), (127, 128), (128, 0), (70_000, u64::MAX)] {
            let (key, value) = (vec![b'k'; length % 200], vec![b'v'; length]);
            rows.pairs.push(encode_pair(&key, &value, commit_ts));
            let pair = expected.mut_pairs().push_default();
            pair.set_key(key.clone());
            pair.set_value(value);
            pair.set_commit_ts(commit_ts);

            let mut lock = LockInfo::default();
            lock.set_key(key);
            let error = Error::Mvcc(mvcc::Error::KeyIsLocked(lock.into()));
            let pair = expected.mut_pairs().push_default();
            pair.set_error(errors::pair_error(&error, 7));
            rows.push_locked(error);
        }
        let mut response = ScanResponse::default();
        rows.fill(&mut response, 7);
        let bytes = response.write_to_bytes().unwrap();
        assert!(bytes == expected.write_to_bytes().unwrap());
    }
}
