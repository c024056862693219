//! The split keys that keyspaces require: the start and end of each keyspace, separately for raw
//! and transactional data.
//!
//! Clients rely on these splits, even clients that use no keyspace: their scans read to the end of
//! a region before they check their own end key.

use codec::bytes::encode_bytes;

use super::{ID_MAX, Keyspaces};

/// The mode prefixes of keys: raw and transactional.
const MODES: [u8; 2] = *b"rx";
/// The maximum number of split keys per call. The next call finds the rest.
const SPLIT_KEYS_MAX: usize = 64;

impl Keyspaces {
    /// Returns the keyspace boundaries inside a region, in order.
    pub fn bounds_within(&self, start: &[u8], end: &[u8]) -> Vec<Vec<u8>> {
        let mut found = Vec::new();
        for mode in MODES {
            let first = prefix_id(mode, start).unwrap_or(0).saturating_sub(1);
            let last = match end {
                [] => ID_MAX,
                end => prefix_id(mode, end).unwrap_or(0),
            };
            if first > last {
                continue;
            }
            for id in self.by_id.range(first..=last).map(|(id, _)| *id) {
                for bound in [bound(mode, id), bound(mode, id + 1)] {
                    let is_inside = bound.as_slice() > start && (end.is_empty() || *bound < *end);
                    if is_inside && found.last() != Some(&bound) {
                        found.push(bound);
                    }
                }
                if found.len() >= SPLIT_KEYS_MAX {
                    return found;
                }
            }
        }
        found
    }
}

/// The first key of a keyspace, as regions have it.
pub fn bound(mode: u8, id: u32) -> Vec<u8> {
    let [_, high, middle, low] = id.to_be_bytes();
    let mut key = Vec::new();
    encode_bytes(&mut key, &[mode, high, middle, low]);
    key
}

/// The keyspace in which a key would be: the highest for one behind all of this mode, none for one
/// before.
fn prefix_id(mode: u8, key: &[u8]) -> Option<u32> {
    let (first, rest) = key.split_first()?;
    let at = |place: usize| rest.get(place).copied().unwrap_or(0);
    match first.cmp(&mode) {
        std::cmp::Ordering::Less => None,
        std::cmp::Ordering::Equal => Some(u32::from_be_bytes([0, at(0), at(1), at(2)])),
        std::cmp::Ordering::Greater => Some(u32::MAX >> 8),
    }
}

#[cfg(test)]
mod tests {
    use super::super::default_keyspace;
    use super::*;

    fn with(ids: &[u32]) -> Keyspaces {
        let mut keyspaces = Keyspaces::default();
        for id in ids {
            let mut meta = default_keyspace(0);
            meta.set_id(*id);
            meta.set_name(format!("k{id}"));
            keyspaces.put(meta);
        }
        keyspaces
    }

    #[test]
    fn first_region_is_split_at_the_default_keyspace() {
        let keyspaces = with(&[0]);
        let bounds = keyspaces.bounds_within(b"", b"");
        let wanted: [&[u8]; 4] = [
            b"r\0\0\0\0\0\0\0\xfb",
            b"r\0\0\x01\0\0\0\0\xfb",
            b"x\0\0\0\0\0\0\0\xfb",
            b"x\0\0\x01\0\0\0\0\xfb",
        ];
        assert_eq!(bounds, wanted);
        // And the parts never again.
        let mut start = Vec::new();
        for end in bounds.into_iter().chain([Vec::new()]) {
            assert_eq!(keyspaces.bounds_within(&start, &end), [] as [Vec<u8>; 0]);
            start = end;
        }
    }

    /// Repeated calls find every boundary, compared with a plain scan of all boundaries.
    #[test]
    fn regions_are_split_until_no_boundary_is_inside() {
        let ids = [0, 1, 5, 6, 256, 65_535, 65_536, ID_MAX];
        let keyspaces = with(&ids);
        let bounds = ids.iter().flat_map(|id| [*id, id + 1]);
        let all: std::collections::BTreeSet<_> = bounds
            .flat_map(|id| MODES.map(|mode| bound(mode, id)))
            .collect();
        let mut places: Vec<Vec<u8>> = all.iter().cloned().collect();
        let more: [&[u8]; 8] = [b"", b"a", b"r", b"r\0\0\x05k", b"s", b"x\0\x01", b"y", b"z"];
        places.extend(more.map(<[u8]>::to_vec));
        places.sort();
        for (number, start) in places.iter().enumerate() {
            let ends = places[number + 1..].iter().cloned().chain([Vec::new()]);
            for end in ends {
                let inside = |key: &&Vec<u8>| *key > start && (end.is_empty() || **key < end);
                let wanted: Vec<_> = all.iter().filter(inside).cloned().collect();
                assert_eq!(
                    keyspaces.bounds_within(start, &end),
                    wanted,
                    "{start:?} to {end:?}"
                );
            }
        }
    }
}
