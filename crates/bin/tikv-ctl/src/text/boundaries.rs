//! Conversion between user keys and region boundaries.
//!
//! Boundaries are memcomparable-encoded, except for raw keys in API V1. In a keyspace every key has
//! the keyspace's prefix, and a boundary outside the keyspace is shown as unbounded.

use crate::connect::cluster::Cluster;
use crate::flags::Target;
use crate::text::escape::escape;
use crate::text::key::prefix_end;

/// Converts between user keys and region boundaries.
#[derive(Debug, Default)]
pub(crate) struct Boundaries {
    /// The keyspace prefix; empty without a keyspace.
    prefix: Vec<u8>,
    /// Whether keys are stored unencoded.
    is_plain: bool,
}

impl Boundaries {
    /// Returns the conversion for the target's keyspace, for raw or for transactional keys.
    pub(crate) async fn of(target: &Target, raw: bool) -> anyhow::Result<Boundaries> {
        let Some(name) = &target.keyspace else {
            let prefix = Vec::new();
            return Ok(Boundaries {
                prefix,
                is_plain: raw,
            });
        };
        let mode = if raw { b'r' } else { b'x' };
        let cluster = Cluster::connect(target).await?;
        Ok(Boundaries {
            prefix: cluster.keyspace_prefix(mode, name).await?,
            // In API V2, raw keys are encoded too.
            is_plain: false,
        })
    }

    /// Encodes a user key as a region boundary.
    pub(crate) fn encode(&self, key: &[u8]) -> Vec<u8> {
        let key = [self.prefix.as_slice(), key].concat();
        if self.is_plain || key.is_empty() {
            return key;
        }
        txn_types::Key::from_raw(&key).into_encoded()
    }

    /// Encodes the range from `start` to `end`. Without `end` it reaches to the end of the
    /// keyspace.
    pub(crate) fn range(&self, start: &[u8], end: Option<&[u8]>) -> (Vec<u8>, Vec<u8>) {
        let end = match end {
            Some(end) => self.encode(end),
            None => match prefix_end(&self.prefix) {
                Some(end) => txn_types::Key::from_raw(&end).into_encoded(),
                None => Vec::new(),
            },
        };
        (self.encode(start), end)
    }

    /// Formats a boundary as an escaped user key, or as an empty string if it is outside the
    /// keyspace.
    pub(crate) fn show(&self, boundary: &[u8]) -> String {
        if self.is_plain {
            return escape(boundary);
        }
        let raw = txn_types::Key::from_encoded_slice(boundary).to_raw();
        let key = raw.as_deref().unwrap_or(boundary);
        escape(key.strip_prefix(self.prefix.as_slice()).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_and_plain_keys_round_trip() {
        let encoded = Boundaries::default();
        assert_eq!(encoded.encode(b"k"), b"k\0\0\0\0\0\0\0\xf8");
        assert_eq!(encoded.show(b"k\0\0\0\0\0\0\0\xf8"), "k");
        // Boundaries that are raw keys can occur among encoded ones.
        assert_eq!(encoded.show(b"k"), "k");
        assert_eq!(encoded.range(b"", None), (Vec::new(), Vec::new()));
        let plain = Boundaries {
            is_plain: true,
            ..Boundaries::default()
        };
        assert_eq!(plain.encode(b"k\0"), b"k\0");
        assert_eq!(plain.show(b"k\0"), "k\\000");
    }

    #[test]
    fn keyspace_bounds_are_shown_as_unbounded() {
        let keyspace = Boundaries {
            prefix: b"x\0\0\x01".to_vec(),
            is_plain: false,
        };
        let (start, end) = keyspace.range(b"", None);
        assert_eq!(end, b"x\0\0\x02\0\0\0\0\xfb");
        for open in [&start, &end, &Vec::new(), &b"w".to_vec()] {
            assert_eq!(keyspace.show(open), "", "{open:?}");
        }
        assert_eq!(keyspace.show(&keyspace.encode(b"k")), "k");
    }
}
