//! The keys on which a caller has one role. They are keys as requests name them: not encoded, and
//! with the prefix of their keyspace.

use std::sync::LazyLock;

use txn_types::{Key, KeyRange, RangeSet, reserved};

use crate::denial::Denial;
use crate::grant::{Grant, KeyKind};
use crate::role::Role;

/// Returns whether both bounds are within one range of `set`, or at its end. So an inverted range
/// cannot reach other keys, however its handler reads it.
fn covers(set: &RangeSet, start: &[u8], end: &[u8]) -> bool {
    // Only the last range that begins at or before `start` can have it.
    let ranges = set.ranges();
    let count = ranges.partition_point(|range| *range.start <= *start);
    let Some(range) = ranges[..count].last() else {
        return false;
    };

    let has_start = range.ends_after(start) || *range.end == *start;
    let has_end = ends_within(end, range) && (end.is_empty() || *range.start <= *end);
    has_start && has_end
}

/// Returns whether the end bound `end` is at or below that of `range`.
fn ends_within(end: &[u8], range: &KeyRange) -> bool {
    range.end.is_empty() || (!end.is_empty() && *end <= *range.end)
}

/// Returns whether a raw request for this range reaches the long values of reserved keys, as it
/// does under API V1. Its handler may read the bounds in either order.
fn reaches_reserved_values(start: &[u8], end: &[u8]) -> bool {
    static STORED: LazyLock<KeyRange> = LazyLock::new(|| {
        let KeyRange { start, end } = reserved::range_near(b"");
        let [start, end] = [start, end].map(|bound| Key::from_raw(&bound).into_encoded());

        KeyRange { start, end }
    });

    let range = match end.is_empty() || start <= end {
        true => KeyRange::new(start, end),
        false => KeyRange::new(end, start),
    };
    range.intersection(&STORED).is_some()
}

/// The raw and the transactional keys of one role.
#[derive(Clone, Debug)]
pub struct Keys {
    role: Role,
    raw: RangeSet,
    txn: RangeSet,
}

impl Keys {
    pub(crate) fn none(role: Role) -> Keys {
        Keys {
            role,
            raw: RangeSet::default(),
            txn: RangeSet::default(),
        }
    }

    pub(crate) fn add(&mut self, grant: &Grant) {
        for (kind, set) in [(KeyKind::Raw, &mut self.raw), (KeyKind::Txn, &mut self.txn)] {
            if let Some(range) = grant.range(kind) {
                set.insert(range);
            }
        }
    }

    fn set(&self, kind: KeyKind) -> &RangeSet {
        match kind {
            KeyKind::Raw => &self.raw,
            KeyKind::Txn => &self.txn,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.raw.ranges().is_empty() && self.txn.ranges().is_empty()
    }

    /// Returns whether these are all keys of both kinds.
    #[must_use]
    pub fn is_everything(&self) -> bool {
        covers(&self.raw, b"", b"") && covers(&self.txn, b"", b"")
    }

    pub(crate) fn includes(&self, other: &Keys) -> bool {
        [KeyKind::Raw, KeyKind::Txn].into_iter().all(|kind| {
            let is_covered = |range: &KeyRange| covers(self.set(kind), &range.start, &range.end);
            other.ranges(kind).iter().all(is_covered)
        })
    }

    /// Returns the ranges of one kind, in order.
    #[must_use]
    pub fn ranges(&self, kind: KeyKind) -> &[KeyRange] {
        self.set(kind).ranges()
    }

    /// Returns whether `key` is granted.
    #[must_use]
    pub fn contains(&self, kind: KeyKind, key: &[u8]) -> bool {
        // A reserved key may hold any value of its keyspace, or make a server delete any key there.
        let is_stored_form = kind == KeyKind::Raw && reserved::is_encoded_reserved(key);

        match is_stored_form || reserved::is_reserved(key) {
            true => self.is_everything(),
            false => self.set(kind).contains(key),
        }
    }

    /// Fails at the first key that is not granted.
    pub fn check<K: AsRef<[u8]>>(
        &self,
        kind: KeyKind,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<(), Denial> {
        let mut keys = keys.into_iter();

        match keys.find(|key| !self.contains(kind, key.as_ref())) {
            Some(key) => Err(self.denial(key.as_ref())),
            None => Ok(()),
        }
    }

    /// Fails unless the whole range is granted. An empty `end` is unbounded.
    pub fn check_range(&self, kind: KeyKind, start: &[u8], end: &[u8]) -> Result<(), Denial> {
        let is_reserved = || kind == KeyKind::Raw && reaches_reserved_values(start, end);

        if covers(self.set(kind), start, end) && (!is_reserved() || self.is_everything()) {
            return Ok(());
        }

        self.check(kind, [start])?;
        Err(Denial::RangeEnd(self.role))
    }

    /// Checks the column family of a raw request. In the others a caller could forge a lock, whose
    /// primary key PD's GC would then roll back.
    pub fn check_column_family(&self, name: &str) -> Result<(), Denial> {
        match matches!(name, "" | "default") || self.is_everything() {
            true => Ok(()),
            false => Err(Denial::ColumnFamily(self.role)),
        }
    }

    fn denial(&self, key: &[u8]) -> Denial {
        Denial::Keys {
            role: self.role,
            key: key.to_vec(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use test_case::test_case;

    use super::*;
    use crate::grant::{Keyspace, Prefix};

    fn keys(keyspace_id: Option<u32>, prefixes: &[&[u8]]) -> Keys {
        let grant = |prefix| Grant {
            name: "app".to_owned(),
            role: Role::Read,
            keyspace: keyspace_id.map(|id| Keyspace {
                name: "shop".to_owned(),
                id,
            }),
            prefix,
        };

        let mut keys = Keys::none(Role::Read);
        for bytes in prefixes {
            keys.add(&grant(Some(Prefix {
                kind: KeyKind::Txn,
                bytes: bytes.to_vec(),
            })));
        }
        if prefixes.is_empty() {
            keys.add(&grant(None));
        }
        keys
    }

    #[test_case(b"b", b"c" => true; "the whole prefix")]
    #[test_case(b"b1", b"c9" => true; "two adjacent prefixes")]
    #[test_case(b"d", b"d" => true; "empty at the end")]
    #[test_case(b"b1", b"" => false; "open end")]
    #[test_case(b"", b"b1" => false; "open start")]
    #[test_case(b"c", b"d\0" => false; "one key beyond")]
    #[test_case(b"c", b"f1" => false; "across a hole")]
    #[test_case(b"c", b"a" => false; "inverted, from inside")]
    #[test_case(b"e", b"c" => false; "inverted, from outside")]
    #[test_case(b"\xff1", b"" => true; "the last prefix has no end")]
    fn range_of_prefixes(start: &[u8], end: &[u8]) -> bool {
        let granted = keys(None, &[b"c", b"f", b"b", b"b2", b"\xff"]);
        granted.check_range(KeyKind::Txn, start, end).is_ok()
    }

    #[test]
    fn keyspace_has_both_kinds_up_to_the_next_id() {
        let granted = keys(Some(0xff), &[]);

        let whole = granted.check_range(KeyKind::Txn, b"x\0\0\xff", b"x\0\x01\0");
        assert_eq!(whole, Ok(()));
        assert!(granted.contains(KeyKind::Raw, b"r\0\0\xffkey"));

        assert!(!granted.contains(KeyKind::Raw, b"x\0\0\xffkey"));
        assert!(!granted.contains(KeyKind::Txn, b"x\0\x01\0"));
    }

    #[test]
    fn prefix_has_one_kind_and_the_default_column_family() {
        let granted = keys(Some(1), &[b"\xff"]);

        assert!(granted.contains(KeyKind::Txn, b"x\0\0\x01\xff\xff"));
        assert!(!granted.contains(KeyKind::Txn, b"x\0\0\x02"));
        assert!(!granted.contains(KeyKind::Raw, b"r\0\0\x01\xff"));

        assert_eq!(granted.check_column_family(""), Ok(()));
        assert!(granted.check_column_family("lock").is_err());
        assert_eq!(keys(None, &[]).check_column_family("lock"), Ok(()));
    }

    #[test]
    fn reserved_keys_need_a_role_on_all_keys() {
        let key = [reserved::PREFIX, b"record"].concat();

        assert!(!keys(None, &[b"\xff"]).contains(KeyKind::Txn, &key));
        assert!(keys(None, &[]).contains(KeyKind::Txn, &key));
    }

    #[test]
    fn raw_prefix_does_not_reach_the_stored_form_of_a_reserved_key() {
        let record = Key::from_raw(&[reserved::PREFIX, b"record"].concat()).into_encoded();

        let mut granted = Keys::none(Role::Read);
        granted.raw.insert(KeyRange::with_prefix(b"\xff"));
        let covers =
            |start: &[u8], end: &[u8]| granted.check_range(KeyKind::Raw, start, end).is_ok();

        assert!(!granted.contains(KeyKind::Raw, &record));
        assert!(!covers(b"\xff", b""));
        assert!(!covers(b"\xff\xff\xff", b"\xff"));
        assert!(covers(b"\xff", b"\xff\xff"));
        assert!(covers(b"\xff\xff\xff", b""));

        assert!(keys(None, &[]).contains(KeyKind::Raw, &record));
        assert_eq!(keys(None, &[]).check_range(KeyKind::Raw, b"", b""), Ok(()));
    }

    /// Returns short keys of few bytes, so that they often share a prefix.
    fn key(bytes_min: usize) -> impl Strategy<Value = Vec<u8>> {
        let byte = prop::sample::select(vec![0, 1, 2, 0xff]);
        prop::collection::vec(byte, bytes_min..4)
    }

    proptest! {
        #[test]
        fn granted_range_has_only_keys_with_a_granted_prefix(
            prefixes in prop::collection::vec(key(1), 1..6),
            start in key(0),
            end in key(0),
            probe in key(0),
        ) {
            let granted = keys(None, &Vec::from_iter(prefixes.iter().map(Vec::as_slice)));
            let has_prefix = prefixes.iter().any(|prefix| probe.starts_with(prefix));
            prop_assert_eq!(granted.contains(KeyKind::Txn, &probe), has_prefix);

            if granted.check_range(KeyKind::Txn, &start, &end).is_ok() {
                prop_assert!(has_prefix || !KeyRange::new(&start, &end).contains(&probe));
            }
        }
    }
}
