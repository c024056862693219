//! What a flush of `tikv-ctl`'s log says about whole ranges: gaps, copies and digests.
//!
//! It names user keys, so it is encrypted like the entries.

use external_storage::{Cipher, IV_BYTES, sha256};
use kvproto_messages::brpb::{CipherInfo, Metadata};
use protobuf::Message as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use txn_types::KeyRange;

use crate::error::{Error, Result};
use crate::extension::{GapReport, gaps_of, set_gaps};
use crate::piece::encrypts;

const ANNEX_FIELD: u32 = 20_163;
const HASH_BYTES: usize = 32;

/// The versions of a range, as a store has read them after a gap. For a time from `from` on, they
/// replace the base and all entries up to `until`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeCopy {
    /// Its pieces have this number. They are in this flush, and in earlier ones of its chain.
    pub number: u64,
    /// The entries in all those pieces.
    pub entries: u64,
    /// The encoded keys.
    #[serde(flatten, with = "HexRange")]
    pub range: KeyRange,
    /// The earliest time for which it is valid.
    pub from: u64,
    /// It has all versions up to here that such a time needs.
    pub until: u64,
}

/// What a read of the source has found in a range. It leaves out raw keys with a TTL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeDigest {
    /// The encoded keys.
    #[serde(flatten, with = "HexRange")]
    pub range: KeyRange,
    /// The timestamp of the read.
    pub ts: u64,
    /// The number of pairs.
    pub pairs: u64,
    /// Their hash, as in the digests of a backup.
    pub hash: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "KeyRange")]
pub(crate) struct HexRange {
    #[serde(with = "hex_key")]
    start: Vec<u8>,
    #[serde(with = "hex_key")]
    end: Vec<u8>,
}

mod hex_key {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(key: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex::encode(key))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(input: D) -> Result<Vec<u8>, D::Error> {
        hex::decode(String::deserialize(input)?).map_err(D::Error::custom)
    }
}

/// The statements of one flush.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Annex {
    /// The gaps that have begun or ended.
    pub gaps: Vec<GapReport>,
    /// The copies that are complete.
    pub copies: Vec<RangeCopy>,
    /// The digests that were taken.
    pub digests: Vec<RangeDigest>,
}

impl Annex {
    /// Returns whether it states nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Annex::default()
    }

    /// Returns the latest timestamp that each statement is about.
    pub fn timestamps(&self) -> impl Iterator<Item = u64> + Clone {
        let gaps = self.gaps.iter().map(|gap| gap.ts.max(gap.ended_at));
        let copies = self.copies.iter().map(|copy| copy.from.max(copy.until));

        gaps.chain(copies)
            .chain(self.digests.iter().map(|digest| digest.ts))
    }

    /// Adds it to the metadata of its flush.
    pub fn attach(
        &self,
        metadata: &mut Metadata,
        cipher: &CipherInfo,
        iv: [u8; IV_BYTES],
    ) -> Result<()> {
        if self.is_empty() {
            return Ok(());
        }

        // A reader of format 1, or one without the key, ends its window at these.
        let mut plain_gaps = self.gaps.clone();
        if encrypts(cipher) {
            for gap in &mut plain_gaps {
                gap.range = KeyRange::default();
            }
        }
        set_gaps(metadata, &plain_gaps);

        let sealed = seal_document(self, cipher, iv)?;
        let fields = metadata.mut_unknown_fields();
        fields.add_length_delimited(ANNEX_FIELD, sealed);
        Ok(())
    }

    /// Returns the annex of a flush. Without the right key it has only gaps, which cover all keys.
    pub fn of(metadata: &Metadata, cipher: &CipherInfo) -> Result<Annex> {
        let field = metadata.get_unknown_fields().get(ANNEX_FIELD);
        let sealed = field.and_then(|field| field.length_delimited.last());

        match sealed.and_then(|sealed| unseal_document(sealed, cipher)) {
            Some(annex) => Ok(annex),
            None => Ok(Annex {
                gaps: gaps_of(metadata)?,
                ..Annex::default()
            }),
        }
    }
}

fn apply_cipher(bytes: Vec<u8>, cipher: &CipherInfo, iv: &[u8]) -> Result<Vec<u8>> {
    if !encrypts(cipher) {
        return Ok(bytes);
    }
    Ok(Cipher::new(cipher, iv)?.apply(bytes)?)
}

/// Returns the IV, followed by the SHA-256 of the document's JSON and that JSON, both encrypted if
/// the log is.
pub fn seal_document(
    document: &impl Serialize,
    cipher: &CipherInfo,
    iv: [u8; IV_BYTES],
) -> Result<Vec<u8>> {
    let json = serde_json::to_vec(document);
    let json = json.map_err(|error| Error::Unsupported(error.to_string()))?;

    let body = apply_cipher([&sha256(&json)[..], &json].concat(), cipher, &iv)?;
    Ok([&iv[..], &body].concat())
}

/// Returns `None` if the document is altered, or the key is wrong.
#[must_use]
pub fn unseal_document<T: DeserializeOwned>(sealed: &[u8], cipher: &CipherInfo) -> Option<T> {
    let (iv, body) = sealed.split_at_checked(IV_BYTES)?;
    let body = apply_cipher(body.to_vec(), cipher, iv).ok()?;

    let (hash, json) = body.split_at_checked(HASH_BYTES)?;
    serde_json::from_slice(json)
        .ok()
        .filter(|_| *hash == sha256(json))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Logs have this text, so every later version must read it.
    #[test]
    fn format_2_has_this_text() {
        let text = concat!(
            r#"{"gaps":[{"start":"61","end":"","ts":9,"complete-until":8,"ended-at":12}],"#,
            r#""copies":[{"number":1,"entries":2,"start":"61","end":"","from":9,"until":12}],"#,
            r#""digests":[{"start":"","end":"62","ts":20,"pairs":3,"hash":18446744073709551615}]}"#,
        );

        let annex: Annex = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&annex).unwrap(), text);
    }
}
