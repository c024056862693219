//! The three forms of a key, and the conversions between them.
//!
//! | form | used by | is |
//! |---|---|---|
//! | user key | the caller | any bytes |
//! | request key | requests and responses | the user key after the prefix of its keyspace, if any |
//! | region key | region boundaries | the request key in memcomparable encoding |
//!
//! Raw keys under API V1 are the exception: they are region keys as they are.

use kvproto::kvrpcpb::{APIVersion, Context};
use txn_types::{Key, KeyRange, bounds_of};

use crate::KeySpan;

/// The API that a key belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyMode {
    Raw,
    Txn,
}

/// The keys of one API in one keyspace, or in a cluster without keyspaces.
#[derive(Clone, Debug)]
pub(crate) struct Keyspace {
    mode: KeyMode,
    /// `None` under API V1.
    id: Option<u32>,
    prefix: Vec<u8>,
}

impl Keyspace {
    pub(crate) fn new(mode: KeyMode, id: Option<u32>) -> Keyspace {
        let mode_byte = match mode {
            KeyMode::Raw => b'r',
            KeyMode::Txn => b'x',
        };
        let prefix = match id.map(u32::to_be_bytes) {
            Some([_, high, middle, low]) => vec![mode_byte, high, middle, low],
            None => Vec::new(),
        };

        Keyspace { mode, id, prefix }
    }

    pub(crate) fn id(&self) -> Option<u32> {
        self.id
    }

    /// Names the keyspace in the context of a request.
    pub(crate) fn mark(&self, context: &mut Context) {
        if let Some(id) = self.id {
            context.set_api_version(APIVersion::V2);
            context.set_keyspace_id(id);
        }
    }

    pub(crate) fn request_key(&self, user_key: impl AsRef<[u8]>) -> Vec<u8> {
        [&self.prefix, user_key.as_ref()].concat()
    }

    /// Returns the request keys of `user_keys`, sorted and without duplicates.
    pub(crate) fn request_keys(
        &self,
        user_keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Vec<Vec<u8>> {
        let keys = user_keys.into_iter().map(|key| self.request_key(key));

        let mut keys: Vec<Vec<u8>> = keys.collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Returns the range of all its request keys.
    pub(crate) fn whole_range(&self) -> KeyRange {
        KeyRange::with_prefix(&self.prefix)
    }

    /// Returns the request keys in `span`, or `None` if it is empty.
    pub(crate) fn request_range(&self, span: &KeySpan) -> Option<KeyRange> {
        let (start, end) = bounds_of(span);

        let end = match end {
            Some(end) if end <= start => return None,
            Some(end) => self.request_key(end),
            None => self.whole_range().end,
        };

        Some(KeyRange {
            start: self.request_key(start),
            end,
        })
    }

    pub(crate) fn user_key(&self, mut request_key: Vec<u8>) -> Vec<u8> {
        if request_key.starts_with(&self.prefix) {
            request_key.drain(..self.prefix.len());
        }
        request_key
    }

    /// Returns the user keys between two region keys. The end is `None` at the end of the keyspace.
    pub(crate) fn user_bounds(&self, range: &KeyRange) -> (Vec<u8>, Option<Vec<u8>>) {
        let start = self.first_key_from(&range.start);
        let end = self.first_key_from(&range.end);

        let is_bounded = !end.is_empty() && self.whole_range().contains(&end);
        (self.user_key(start), is_bounded.then(|| self.user_key(end)))
    }

    fn encodes_region_keys(&self) -> bool {
        self.mode == KeyMode::Txn || self.id.is_some()
    }

    pub(crate) fn region_key(&self, request_key: &[u8]) -> Vec<u8> {
        match self.encodes_region_keys() {
            true => Key::from_raw(request_key).into_encoded(),
            false => request_key.to_vec(),
        }
    }

    /// Returns the smallest request key that is at or above a region boundary. The empty boundary
    /// stays empty.
    pub(crate) fn first_key_from(&self, boundary: &[u8]) -> Vec<u8> {
        match self.encodes_region_keys() {
            true => txn_types::first_key_from(boundary),
            false => boundary.to_vec(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Byte strings that are dense in the values which the encoding treats specially.
    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        let byte = prop::sample::select(vec![0, 0, 0, 1, 0xf7, 0xf8, 0xfe, 0xff]);
        prop::collection::vec(byte, 0..20)
    }

    proptest! {
        #[test]
        fn encoded_key_is_its_own_first_key(key in bytes()) {
            let keyspace = Keyspace::new(KeyMode::Txn, None);
            prop_assert_eq!(keyspace.first_key_from(&keyspace.region_key(&key)), key);
        }

        #[test]
        fn first_key_divides_the_keys_as_the_boundary_does(boundary in bytes(), other in bytes()) {
            let keyspace = Keyspace::new(KeyMode::Txn, None);
            let first = keyspace.first_key_from(&boundary);

            let prefixes = (0..=first.len()).map(|length| first[..length].to_vec());
            for key in prefixes.chain([other]) {
                prop_assert_eq!(keyspace.region_key(&key) >= boundary, key >= first);
            }
        }
    }

    #[test]
    fn unbounded_span_ends_with_its_keyspace() {
        let keyspace = Keyspace::new(KeyMode::Raw, Some(0x0001ff));
        let range = keyspace.request_range(&KeySpan::from(..)).unwrap();

        assert_eq!(range.start, b"r\x00\x01\xff");
        assert!(range.contains(b"r\x00\x01\xff\xff\xff"));
        assert!(!range.contains(b"r\x00\x02\x00"));
    }

    #[test]
    fn span_that_ends_at_the_empty_key_is_empty() {
        let keyspace = Keyspace::new(KeyMode::Raw, None);
        assert_eq!(keyspace.request_range(&KeySpan::from(.."")), None);
    }
}
