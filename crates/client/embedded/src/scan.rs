//! Scans as streams. Each page of a snapshot gets the transaction's writes in the range it covers.

use std::collections::BTreeMap;

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use txn_types::{Direction, KeyRange, ScanParts, bounds_of, parts_of, successor};

use crate::transaction::Writes;
use crate::{Error, Result, Scan, Snapshot};

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// The stream of a scan. It ends after its first error.
pub type Pairs<'a> = BoxStream<'a, Result<Pair>>;

/// The size of a page, unless its values are too large for one read.
const PAGE_PAIRS: usize = 128;

pub(crate) fn stream<'a>(snapshot: &'a Snapshot, writes: &'a Writes, scan: Scan) -> Pairs<'a> {
    let scan = parts_of(scan);
    let limit = scan.limit;

    let (start, end) = bounds_of(&scan.span);
    let pager = Pager {
        snapshot,
        writes,
        unread: range_between(start, end),
        page_pairs: limit.min(PAGE_PAIRS),
        scan,
    };

    let pages = stream::try_unfold(pager, Pager::next_page);
    pages.try_flatten().take(limit).boxed()
}

struct Pager<'a> {
    snapshot: &'a Snapshot,
    writes: &'a Writes,
    scan: ScanParts,
    /// The keys that no page has covered yet.
    unread: Option<KeyRange>,
    page_pairs: usize,
}

impl<'a> Pager<'a> {
    async fn next_page(mut self) -> Result<Option<(Pairs<'static>, Pager<'a>)>> {
        let Some(mut covered) = self.unread.take() else {
            return Ok(None);
        };
        let stored = self.read(&covered).await?;

        // A full page covers the range only up to its last key.
        if let Some((last_key, _)) = stored.get(self.page_pairs - 1) {
            self.unread = split_after(&mut covered, last_key, self.scan.direction);
        }

        let mut page = self.apply_writes(stored, &covered);
        if self.scan.direction == Direction::Reverse {
            page.reverse();
        }
        Ok(Some((stream::iter(page).map(Ok).boxed(), self)))
    }

    async fn read(&mut self, range: &KeyRange) -> Result<Vec<Pair>> {
        let services = self.snapshot.services();
        services.failure.check()?;

        let ts = self.snapshot.timestamp();
        loop {
            let limit = self.page_pairs;
            let page = services.call(|store| store.read_page(range, limit, &self.scan, ts));

            match page.await {
                Err(storage::Error::ReadTooLarge { .. }) if limit > 1 => self.page_pairs /= 2,
                result => return result.map_err(Error::of_read),
            }
        }
    }

    /// Returns the pairs of `covered` after the transaction's writes, in ascending order.
    fn apply_writes(&self, stored: Vec<Pair>, covered: &KeyRange) -> Vec<Pair> {
        let mut pairs = BTreeMap::from_iter(stored);

        let writes = self.writes.range(covered.start.clone()..);
        for (key, value) in writes.take_while(|(key, _)| covered.ends_after(key)) {
            match value {
                None => pairs.remove(key),
                Some(_) if self.scan.keys_only => pairs.insert(key.clone(), Vec::new()),
                Some(value) => pairs.insert(key.clone(), value.clone()),
            };
        }

        Vec::from_iter(pairs)
    }
}

/// Returns `None` for a range without keys. In a [`KeyRange`], an empty end would mean no bound.
fn range_between(start: &[u8], end: Option<&[u8]>) -> Option<KeyRange> {
    match end {
        Some(end) if end <= start => None,
        end => Some(KeyRange::new(start, end.unwrap_or_default())),
    }
}

/// Removes from `range` the keys that a scan reaches after `key`, and returns them.
fn split_after(range: &mut KeyRange, key: &[u8], direction: Direction) -> Option<KeyRange> {
    match direction {
        Direction::Forward => {
            let next_key = successor(key);
            let rest = range.intersection(&KeyRange::new(&next_key, &[]));

            range.end = next_key;
            rest
        }
        Direction::Reverse => {
            let rest = range_between(&range.start, Some(key));

            range.start = key.to_vec();
            rest
        }
    }
}
