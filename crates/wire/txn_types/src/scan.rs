//! A scan as the caller describes it.

use crate::KeySpan;

/// What a scan reads. A Rust range or a [`KeySpan`] converts to a forward scan of all its pairs.
///
/// ```
/// use txn_types::Scan;
///
/// let ten_newest = Scan::prefix("event/").reverse().limit(10);
/// let names = Scan::from("a".."n").keys_only();
/// ```
#[derive(Clone, Debug)]
pub struct Scan(ScanParts);

impl<S: Into<KeySpan>> From<S> for Scan {
    fn from(span: S) -> Scan {
        Scan(ScanParts {
            span: span.into(),
            direction: Direction::Forward,
            keys_only: false,
            fills_cache: true,
            limit: usize::MAX,
        })
    }
}

impl Scan {
    /// Scans the keys that start with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Scan {
        Scan::from(KeySpan::prefix(prefix))
    }

    /// Starts at the largest key.
    #[must_use]
    pub fn reverse(mut self) -> Scan {
        self.0.direction = Direction::Reverse;
        self
    }

    /// Returns each key with an empty value, which saves reading the values.
    #[must_use]
    pub fn keys_only(mut self) -> Scan {
        self.0.keys_only = true;
        self
    }

    /// Keeps the pairs out of the stores' block caches, where a large scan would displace the data
    /// of other reads.
    #[must_use]
    pub fn bypass_cache(mut self) -> Scan {
        self.0.fills_cache = false;
        self
    }

    /// Ends after `limit` pairs.
    #[must_use]
    pub fn limit(mut self, limit: usize) -> Scan {
        self.0.limit = limit;
        self
    }
}

/// The order of a scan's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Ascending.
    Forward,
    /// Descending.
    Reverse,
}

/// The contents of a [`Scan`], for the crate that runs it.
#[derive(Clone, Debug)]
pub struct ScanParts {
    /// The keys to read.
    pub span: KeySpan,
    /// Their order.
    pub direction: Direction,
    /// Whether each value is returned empty.
    pub keys_only: bool,
    /// Whether the blocks that are read enter the block cache.
    pub fills_cache: bool,
    /// The most pairs to return.
    pub limit: usize,
}

/// Returns the contents of `scan`.
pub fn parts_of(scan: Scan) -> ScanParts {
    scan.0
}
