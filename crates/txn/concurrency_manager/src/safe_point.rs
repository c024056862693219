//! GC safe points, below which versions may have been collected: that of the store, and those of
//! keyspaces with their own.
//! Must never: decrease, or be raised only after versions were removed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::RwLock;
use txn_types::{Key, TimeStamp};

/// The first 4 bytes of a key, which encoding preserves and which identify its keyspace. In API V2
/// they are the key mode, `r` or `x`, and the keyspace id.
type Prefix = u32;

const KEY_MODES: [u8; 2] = *b"rx";

fn prefix_of(encoded: &[u8]) -> Prefix {
    let byte = |at| encoded.get(at).copied().unwrap_or_default();
    Prefix::from_be_bytes([byte(0), byte(1), byte(2), byte(3)])
}

/// The range of keyspace prefixes that a request touches, which determines its safe point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySpan {
    first: Prefix,
    last: Prefix,
}

impl KeySpan {
    /// Returns the span of `keys`, or of all keys if there are none.
    pub fn of_keys<'k>(keys: impl IntoIterator<Item = &'k Key>) -> KeySpan {
        let mut prefixes = keys.into_iter().map(|key| prefix_of(key.as_encoded()));
        let Some(first) = prefixes.next() else {
            return KeySpan::of_range(None, None);
        };
        let one = KeySpan { first, last: first };
        prefixes.fold(one, |span, prefix| KeySpan {
            first: span.first.min(prefix),
            last: span.last.max(prefix),
        })
    }

    /// Returns the span of `[lower, upper)`. An absent or empty bound is unbounded.
    pub fn of_range(lower: Option<&Key>, upper: Option<&Key>) -> KeySpan {
        let is_bound = |key: &&Key| !key.as_encoded().is_empty();
        let first = lower.map_or(0, |lower| prefix_of(lower.as_encoded()));
        let last = upper.filter(is_bound).map_or(Prefix::MAX, |upper| {
            let prefix = prefix_of(upper.as_encoded());
            // The upper bound is exclusive, and is often the start of the next keyspace.
            let begins = Key::from_raw(&prefix.to_be_bytes());
            match *upper <= begins {
                true => prefix.saturating_sub(1),
                false => prefix,
            }
        });
        KeySpan {
            first,
            last: last.max(first),
        }
    }
}

/// A snapshot of the safe points of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SafePoints {
    common: TimeStamp,
    own: Arc<BTreeMap<Prefix, TimeStamp>>,
}

impl From<TimeStamp> for SafePoints {
    /// Uses one safe point for all keys.
    fn from(common: TimeStamp) -> Self {
        SafePoints {
            common,
            ..SafePoints::default()
        }
    }
}

impl SafePoints {
    /// Creates safe points from `common` and the keyspace-level ones in `own`, by keyspace id.
    pub fn new(common: TimeStamp, own: impl IntoIterator<Item = (u32, TimeStamp)>) -> Self {
        let both = |(id, ts): (u32, TimeStamp)| {
            let [_, high, middle, low] = id.to_be_bytes();
            KEY_MODES.map(|kind| (Prefix::from_be_bytes([kind, high, middle, low]), ts))
        };
        SafePoints {
            common,
            own: Arc::new(own.into_iter().flat_map(both).collect()),
        }
    }

    /// Returns the safe point of all data without a keyspace-level one.
    pub fn common(&self) -> TimeStamp {
        self.common
    }

    /// Returns the keyspace-level safe points with their keyspace ids.
    pub fn own(&self) -> impl Iterator<Item = (u32, TimeStamp)> {
        let of_transactions = u32::from_be_bytes([b'x', 0, 0, 0])..;
        let own = self.own.range(of_transactions);
        own.map(|(prefix, ts)| (prefix & 0x00ff_ffff, *ts))
    }

    /// Returns the safe point of an encoded key, with the key's prefix if it is a keyspace-level
    /// one.
    pub fn of(&self, encoded: &[u8]) -> (Option<u32>, TimeStamp) {
        if self.own.is_empty() {
            return (None, self.common);
        }
        let prefix = prefix_of(encoded);
        match self.own.get(&prefix) {
            Some(own) => (Some(prefix), *own),
            None => (None, self.common),
        }
    }

    /// Returns the greatest safe point that applies anywhere in `span`.
    fn within(&self, span: KeySpan) -> TimeStamp {
        let KeySpan { first, last } = span;
        if first == last
            && let Some(own) = self.own.get(&first)
        {
            return *own;
        }
        let own = self.own.range(first..=last).map(|(_, ts)| *ts);
        own.fold(self.common, Ord::max)
    }
}

/// The GC safe point of the store, shared by clones. GC does not affect reads at or above it; any
/// version that those do not need may be missing.
///
/// The GC worker raises it before it removes the first version. A reader checks it *after* reading:
/// if it is not above the read timestamp, no version that the read needed had been removed.
#[derive(Clone, Debug, Default)]
pub struct SafePoint(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    common: AtomicU64,
    /// Whether any keyspace has its own. On most stores none ever has, and readers look no further.
    has_own: AtomicBool,
    own: RwLock<Arc<BTreeMap<Prefix, TimeStamp>>>,
}

impl SafePoint {
    /// Returns the common safe point; zero if this process has not run GC yet.
    pub fn get(&self) -> TimeStamp {
        TimeStamp::from(self.0.common.load(Ordering::SeqCst))
    }

    /// Returns the common and the keyspace-level safe points.
    pub fn points(&self) -> SafePoints {
        // Load in the opposite order to `advance_to`: a keyspace whose safe point is not known yet
        // was created after `common`.
        let common = self.get();
        let own = self.0.own.read().clone();
        SafePoints { common, own }
    }

    /// Raises the common safe point to `ts`, and returns whether it advanced.
    pub fn advance(&self, ts: TimeStamp) -> bool {
        self.0.common.fetch_max(ts.into_inner(), Ordering::SeqCst) < ts.into_inner()
    }

    /// Raises the safe points to `points`, lowering none. Returns whether any advanced.
    pub fn advance_to(&self, points: &SafePoints) -> bool {
        let mut has_moved = false;
        if !points.own.is_empty() {
            let mut own = self.0.own.write();
            let mut raised = (**own).clone();
            for (prefix, ts) in points.own.iter() {
                let known = raised.entry(*prefix).or_default();
                *known = (*known).max(*ts);
            }
            has_moved = raised != **own;
            *own = Arc::new(raised);
            self.0.has_own.store(true, Ordering::SeqCst);
        }
        self.advance(points.common) || has_moved
    }

    /// Fails if `ts` is below the common safe point. `u64::MAX`, the latest version, always passes.
    /// For keyspace-level safe points use [`SafePoint::check_within`].
    pub fn check(&self, ts: TimeStamp) -> Result<(), BelowSafePoint> {
        check(ts, self.get())
    }

    /// Fails if `ts` is below a safe point that applies anywhere in `span`.
    pub fn check_within(&self, span: KeySpan, ts: TimeStamp) -> Result<(), BelowSafePoint> {
        if !self.0.has_own.load(Ordering::SeqCst) {
            return self.check(ts);
        }
        check(ts, self.points().within(span))
    }
}

fn check(ts: TimeStamp, safe_point: TimeStamp) -> Result<(), BelowSafePoint> {
    if ts < safe_point {
        return Err(BelowSafePoint { ts, safe_point });
    }
    Ok(())
}

/// A timestamp is below the GC safe point, so versions that it needs may have been collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "timestamp {ts} is below the safe point {safe_point} of garbage collection: versions that it needs may be gone"
)]
pub struct BelowSafePoint {
    /// The requested timestamp.
    pub ts: TimeStamp,
    /// The safe point, which is the smallest valid timestamp.
    pub safe_point: TimeStamp,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn safe_point_only_grows_and_clones_share_it() {
        let safe_point = SafePoint::default();
        assert_eq!(safe_point.check(TimeStamp::zero()), Ok(()));
        assert!(safe_point.advance(TimeStamp::new(10)));
        assert!(!safe_point.clone().advance(TimeStamp::new(9)));
        assert!(!safe_point.advance(TimeStamp::new(10)));
        assert_eq!(safe_point.clone().get(), TimeStamp::new(10));
        assert_eq!(safe_point.check(TimeStamp::new(10)), Ok(()));
        assert_eq!(safe_point.check(TimeStamp::max()), Ok(()));
        let below = safe_point.check(TimeStamp::new(9)).unwrap_err();
        assert_eq!(
            below.to_string(),
            "timestamp 9 is below the safe point 10 of garbage collection: versions that it needs may be gone"
        );
    }
    fn key(kind: u8, keyspace: u8, rest: &[u8]) -> Key {
        Key::from_raw(&[&[kind, 0, 0, keyspace], rest].concat())
    }

    #[test]
    fn keyspace_may_have_its_own_safe_point() {
        let safe_point = SafePoint::default();
        let ts = TimeStamp::new;
        assert!(safe_point.advance_to(&SafePoints::new(ts(100), [(5, ts(10)), (7, ts(200))])));
        assert_eq!(safe_point.get(), ts(100));
        let least = |span| {
            let rejected = |at: &u64| safe_point.check_within(span, ts(*at)).is_err();
            (0..300).take_while(rejected).count()
        };
        let of = |keys: &[Key]| least(KeySpan::of_keys(keys));
        for kind in *b"rx" {
            assert_eq!(of(&[key(kind, 4, b"k")]), 100);
            assert_eq!(of(&[key(kind, 5, b""), key(kind, 5, b"k")]), 10);
            assert_eq!(of(&[key(kind, 7, b"k")]), 200);
            // Over several the greatest holds.
            assert_eq!(of(&[key(kind, 5, b"k"), key(kind, 4, b"k")]), 100);
            let range = |from, to| {
                let (from, to) = (key(kind, from, b""), key(kind, to, b""));
                least(KeySpan::of_range(Some(&from), Some(&to)))
            };
            assert_eq!(range(5, 6), 10, "a whole keyspace, without the next one");
            assert_eq!(range(4, 7), 100);
            assert_eq!(range(5, 8), 200);
            let (from, to) = (key(kind, 5, b"a"), key(kind, 5, b"b"));
            assert_eq!(least(KeySpan::of_range(Some(&from), Some(&to))), 10);
        }
        assert_eq!(least(KeySpan::of_range(None, None)), 200);
        assert_eq!(of(&[]), 200);

        // None goes back, and none is forgotten.
        assert!(!safe_point.advance_to(&SafePoints::new(ts(90), [(5, ts(9))])));
        assert!(safe_point.advance_to(&SafePoints::new(ts(90), [(5, ts(11))])));
        assert!(!safe_point.advance_to(&SafePoints::from(ts(100))));
        assert_eq!(of(&[key(b'x', 5, b"k")]), 11);
        assert_eq!(of(&[key(b'x', 7, b"k")]), 200);
        let points = safe_point.points();
        assert_eq!(points.of(key(b'x', 6, b"k").as_encoded()), (None, ts(100)));
        assert_eq!(points.of(key(b'x', 7, b"k").as_encoded()).1, ts(200));
        assert_eq!(points.of(b"x").1, ts(100));
    }
}
