//! What this server adds to the metadata of a log, as fields that kvproto does not define.

use kvproto_messages::brpb::{DataFileInfo, Metadata};
use protobuf::Message as _;
use serde::{Deserialize, Serialize};
use txn_types::{KeyRange, TimeStamp};

use crate::annex::HexRange;
use crate::error::{Error, Result};

/// Far above the field numbers of kvproto.
const FIELD: u32 = 20_160;
const CHECKSUM_FIELD: u32 = 20_161;
const PRIOR_CHECKPOINT_FIELD: u32 = 20_162;
/// In the description of a piece.
const COPY_NUMBER_FIELD: u32 = 20_161;

/// A range deletion or an ingest, as one subscription has seen it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct GapReport {
    /// The encoded keys.
    #[serde(flatten, with = "HexRange")]
    pub range: KeyRange,
    /// When it began. All reports of one gap have the same timestamp.
    pub ts: u64,
    /// The log of these keys is complete up to here nevertheless.
    pub complete_until: u64,
    /// When it ended, or 0 if this report does not say.
    #[serde(default)]
    pub ended_at: u64,
}

/// Records the gaps that a flush reports, as format 1 has them.
pub(crate) fn set_gaps(metadata: &mut Metadata, gaps: &[GapReport]) {
    for gap in gaps {
        let document = serde_json::to_vec(gap).expect("its keys are strings");
        metadata
            .mut_unknown_fields()
            .add_length_delimited(FIELD, document);
    }
}

/// Returns those gaps.
pub(crate) fn gaps_of(metadata: &Metadata) -> Result<Vec<GapReport>> {
    let decode = |document: &Vec<u8>| serde_json::from_slice(document).ok();

    let field = metadata.get_unknown_fields().get(FIELD);
    let documents = field.iter().flat_map(|field| &field.length_delimited);
    let gaps: Option<Vec<GapReport>> = documents.map(decode).collect();
    gaps.ok_or_else(|| Error::Damaged("the record of a range deletion is malformed".to_owned()))
}

/// Records the global checkpoint that the store knew when it sealed a flush. The log is complete up
/// to there without this flush, and without the store's later ones.
pub fn set_prior_checkpoint(metadata: &mut Metadata, checkpoint: TimeStamp) {
    metadata
        .mut_unknown_fields()
        .add_varint(PRIOR_CHECKPOINT_FIELD, checkpoint.into_inner());
}

/// Returns that checkpoint, or 0 if none is recorded.
#[must_use]
pub fn prior_checkpoint_of(metadata: &Metadata) -> TimeStamp {
    let field = metadata.get_unknown_fields().get(PRIOR_CHECKPOINT_FIELD);
    let checkpoint = field.and_then(|field| field.varint.last().copied());

    checkpoint.unwrap_or_default().into()
}

/// Records the Raft term in which a piece was written. With the region's epoch version, it orders
/// the values that a pipelined transaction writes under one key and timestamp.
pub fn set_term(piece: &mut DataFileInfo, term: u64) {
    piece.mut_unknown_fields().add_varint(FIELD, term);
}

/// Returns that term, or 0 for a piece of TiKV.
#[must_use]
pub fn term_of(piece: &DataFileInfo) -> u64 {
    let field = piece.get_unknown_fields().get(FIELD);
    field
        .and_then(|field| field.varint.last().copied())
        .unwrap_or_default()
}

/// Records that a piece belongs to a [`RangeCopy`](crate::RangeCopy).
pub fn set_copy_number(piece: &mut DataFileInfo, number: u64) {
    piece
        .mut_unknown_fields()
        .add_varint(COPY_NUMBER_FIELD, number);
}

/// Returns the number of that copy.
#[must_use]
pub fn copy_number_of(piece: &DataFileInfo) -> Option<u64> {
    let field = piece.get_unknown_fields().get(COPY_NUMBER_FIELD)?;
    field.varint.last().copied()
}

/// Encodes metadata, with a checksum of all other bytes as its last field.
#[must_use]
pub fn encode_metadata(metadata: &Metadata) -> Vec<u8> {
    let mut bytes = metadata.write_to_bytes().expect("it has no required field");

    bytes.extend(checksum_field(&bytes));
    bytes
}

/// Decodes what [`encode_metadata`] has written. Returns `None` if it is cut or altered.
#[must_use]
pub fn decode_metadata(bytes: &[u8]) -> Option<Metadata> {
    let body_bytes = bytes.len().checked_sub(checksum_field(&[]).len())?;
    let (body, field) = bytes.split_at(body_bytes);

    Metadata::parse_from_bytes(body)
        .ok()
        .filter(|_| *field == checksum_field(body))
}

fn checksum_field(body: &[u8]) -> Vec<u8> {
    let mut crc = crc64fast::Digest::new();
    crc.write(body);

    let mut only_checksum = Metadata::default();
    only_checksum
        .mut_unknown_fields()
        .add_fixed64(CHECKSUM_FIELD, crc.sum64());
    only_checksum
        .write_to_bytes()
        .expect("it has no required field")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_keeps_its_gaps_and_shows_any_damage() {
        let gap = GapReport {
            range: KeyRange::new(b"a", b""),
            ts: 9,
            complete_until: 7,
            ended_at: 0,
        };
        let mut metadata = Metadata::default();
        metadata.set_store_id(4);
        set_gaps(&mut metadata, std::slice::from_ref(&gap));

        let bytes = encode_metadata(&metadata);
        assert_eq!(gaps_of(&decode_metadata(&bytes).unwrap()), Ok(vec![gap]));
        assert_eq!(Metadata::parse_from_bytes(&bytes).unwrap().store_id, 4);

        for index in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[index] ^= 1;

            assert_eq!(decode_metadata(&bytes[..index]), None);
            assert_eq!(decode_metadata(&flipped), None);
        }
    }
}
