//! Scans as streams: page by page, region by region, in either direction.
//!
//! A page covers a range in which the store has returned every pair. The buffered writes of a
//! transaction in that range are laid over the page, and the scan goes on beyond it.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use kvproto::kvrpcpb::{KvPair, RawScanRequest, ScanRequest};
use txn_types::{Direction, KeyRange, parts_of, successor};

use crate::attempts::Attempts;
use crate::region_cache::Route;
use crate::router::{Router, Sent};
use crate::snapshot::{Reader, locks_in};
use crate::transaction::{Overlay, Writes};
use crate::{Error, RawClient, Result, Scan};

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// The stream of a scan. It ends after its first error.
pub type Pairs<'a> = BoxStream<'a, Result<Pair>>;

/// The first page is small, for callers that stop early and for large values. Each full page of
/// less than [`PAGE_BYTES`] is followed by a larger one.
const FIRST_PAGE_PAIRS: usize = 64;
const PAGE_PAIRS_MAX: usize = 4096;
const PAGE_BYTES: usize = 1 << 20;

/// A full page of more than this is followed by a smaller one. The store holds a page in memory,
/// where it competes with the requests of other clients.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// TiKV takes an empty upper bound of a reverse scan for the smallest key. So an unbounded one
/// starts at this key, above all keys of the default maximum size of 8 KiB.
const ABOVE_ALL_KEYS: &[u8] = &[0xff; (8 << 10) + 1];

/// Where the pairs come from.
pub(crate) enum Source<'a> {
    Raw(&'a RawClient),
    /// With the buffered writes, if it is the snapshot of a transaction.
    Snapshot(Reader<'a>, Option<&'a Writes>),
}

impl<'a> Source<'a> {
    fn router(&self) -> &'a Router {
        match self {
            Source::Raw(raw) => raw.router(),
            Source::Snapshot(reader, _) => reader.snapshot.client().router(),
        }
    }

    fn attempts(&self) -> Attempts<'a> {
        match self {
            Source::Raw(raw) => raw.router().attempts(),
            Source::Snapshot(reader, _) => reader.attempts(),
        }
    }
}

pub(crate) fn stream(source: Source<'_>, scan: Scan) -> Pairs<'_> {
    let scan = parts_of(scan);

    let mut unread = source.router().keyspace().request_range(&scan.span);
    if scan.direction == Direction::Reverse {
        unread = unread.and_then(|range| match range.end.is_empty() {
            true => range.intersection(&KeyRange::new(&[], ABOVE_ALL_KEYS)),
            false => Some(range),
        });
    }

    let pager = Pager {
        source,
        unread,
        direction: scan.direction,
        keys_only: scan.keys_only,
        fills_cache: scan.fills_cache,
        pairs_wanted: scan.limit,
        page_pairs: FIRST_PAGE_PAIRS,
    };

    let pages = stream::try_unfold(pager, Pager::next_page);
    pages.map_ok(pairs_of_page).try_flatten().boxed()
}

fn pairs_of_page(page: Vec<Pair>) -> Pairs<'static> {
    stream::iter(page).map(Ok).boxed()
}

/// Returns how many pairs to request after a full page of `pairs` pairs and `bytes` bytes.
fn next_page_pairs(pairs: usize, bytes: usize) -> usize {
    if bytes < PAGE_BYTES {
        return PAGE_PAIRS_MAX.min(pairs * 2);
    }

    let excess_factor = bytes.div_ceil(PAGE_BYTES_MAX);
    (pairs / excess_factor).max(1)
}

/// Returns the part of `range` that a scan passes before it reaches `key`, unless that is empty.
fn part_before(range: &KeyRange, key: &[u8], direction: Direction) -> Option<KeyRange> {
    if !range.contains(key) {
        return None;
    }

    let part = match direction {
        Direction::Forward => KeyRange::new(&range.start, key),
        Direction::Reverse => KeyRange::new(&successor(key), &range.end),
    };
    (part.start != part.end).then_some(part)
}

struct Pager<'a> {
    source: Source<'a>,
    /// The request keys that no page has covered yet.
    unread: Option<KeyRange>,
    direction: Direction,
    keys_only: bool,
    fills_cache: bool,
    /// What is left of the scan's limit.
    pairs_wanted: usize,
    page_pairs: usize,
}

impl<'a> Pager<'a> {
    async fn next_page(mut self) -> Result<Option<(Vec<Pair>, Pager<'a>)>> {
        let Some(unread) = self.unread.take().filter(|_| self.pairs_wanted > 0) else {
            return Ok(None);
        };

        let (stored, covered) = self.fetch(&unread).await?;
        self.unread = self.beyond(&covered, unread);

        // Only a scan that passes locks has pairs with an error.
        let mut page: Vec<Pair> = stored
            .into_iter()
            .filter(|pair| !pair.has_error())
            .map(|pair| (pair.key, pair.value))
            .collect();
        if let Source::Snapshot(_, Some(writes)) = self.source {
            page = self.overlay(page, writes, &covered);
        }

        page.truncate(self.pairs_wanted);
        self.pairs_wanted -= page.len();

        let keyspace = self.source.router().keyspace();
        for (key, _) in &mut page {
            *key = keyspace.user_key(std::mem::take(key));
        }
        Ok(Some((page, self)))
    }

    /// Returns the next stored pairs of `unread`, and the range in which there are no others.
    async fn fetch(&mut self, unread: &KeyRange) -> Result<(Vec<KvPair>, KeyRange)> {
        let router = self.source.router();
        let mut attempts = self.source.attempts();

        loop {
            let route = match self.direction {
                Direction::Forward => router.locate(&unread.start, &mut attempts).await?,
                Direction::Reverse => router.locate_below(&unread.end, &mut attempts).await?,
            };
            let mut covered = router.part_in(unread, &route);
            let limit = self.page_pairs.min(self.pairs_wanted);

            let sent = self.request(&route, &mut covered, limit, &mut attempts);
            let pairs = match sent.await? {
                Sent::Served(pairs) => pairs,
                Sent::Retry => continue,
                Sent::TooLarge(_) if limit > 1 => {
                    self.page_pairs = limit / 2;
                    continue;
                }
                Sent::TooLarge(reason) => return Err(Error::rejected(reason)),
            };

            if pairs.iter().any(|pair| !covered.contains(&pair.key)) {
                let reason = "a store has returned a key outside the range of a scan";
                return Err(Error::rejected(reason));
            }

            // After a full page, the region may have more.
            if let Some(last) = pairs.last().filter(|_| pairs.len() >= limit) {
                match self.direction {
                    Direction::Forward => covered.end = successor(&last.key),
                    Direction::Reverse => covered.start = last.key.clone(),
                }

                let sizes = pairs.iter().map(|pair| pair.key.len() + pair.value.len());
                self.page_pairs = next_page_pairs(self.page_pairs, sizes.sum());
            }
            return Ok((pairs, covered));
        }
    }

    /// Requests the first pairs of `range`. If the page ends at a lock, so does `range` afterwards.
    async fn request(
        &mut self,
        route: &Arc<Route>,
        range: &mut KeyRange,
        limit: usize,
        attempts: &mut Attempts<'_>,
    ) -> Result<Sent<Vec<KvPair>>> {
        let router = self.source.router();
        let is_reverse = self.direction == Direction::Reverse;

        // The `start_key` of a reverse scan is its exclusive upper bound.
        let (start_key, end_key) = match self.direction {
            Direction::Forward => (range.start.clone(), range.end.clone()),
            Direction::Reverse => (range.end.clone(), range.start.clone()),
        };

        let reader = match &mut self.source {
            Source::Snapshot(reader, _) => reader,
            Source::Raw(raw) => {
                let mut request = RawScanRequest::default();
                request.set_start_key(start_key);
                request.set_end_key(end_key);
                request.set_limit(limit as u32);
                request.set_key_only(self.keys_only);
                request.set_reverse(is_reverse);
                request.set_cf(raw.cf_name());
                request.mut_context().set_not_fill_cache(!self.fills_cache);

                let sent = router.send(route, request, attempts).await?;
                return Ok(sent.map(|response| response.kvs.into_vec()));
            }
        };

        let mut request = ScanRequest::default();
        request.set_context(reader.context());
        request.mut_context().set_not_fill_cache(!self.fills_cache);
        request.set_start_key(start_key);
        request.set_end_key(end_key);
        request.set_limit(limit as u32);
        request.set_key_only(self.keys_only);
        request.set_reverse(is_reverse);
        request.set_version(reader.snapshot.timestamp().into_inner());

        let mut response = match router.send(route, request, attempts).await? {
            Sent::Served(response) => response,
            other => return Ok(other.map(|_| Vec::new())),
        };

        // An error of the whole response says nothing about the keys before it.
        let has_pairs = !response.has_error();
        let unlocked_pairs = response.pairs.iter().take_while(|pair| !pair.has_error());
        let unlocked_count = unlocked_pairs.count();

        let pairs: &mut [KvPair] = match &reader.snapshot.passed_locks {
            Some(passed_locks) if passed_locks.collect(&mut response.pairs) => &mut [],
            _ => &mut response.pairs,
        };
        let locks = locks_in(response.error.take(), pairs)?;
        let Some(first_lock) = locks.first() else {
            return Ok(Sent::Served(response.pairs.into_vec()));
        };

        let unlocked_range = part_before(range, &first_lock.key, self.direction);
        reader.resolve_or_wait(locks, attempts).await?;

        // The next request starts at the lock. If it started here again, a scan through many
        // abandoned transactions would read their rollbacks again and again, and back off longer
        // each time.
        let Some(unlocked_range) = unlocked_range.filter(|_| has_pairs) else {
            return Ok(Sent::Retry);
        };

        *range = unlocked_range;
        response.pairs.truncate(unlocked_count);
        Ok(Sent::Served(response.pairs.into_vec()))
    }

    /// Returns what is left of `unread` after a page.
    fn beyond(&self, covered: &KeyRange, mut unread: KeyRange) -> Option<KeyRange> {
        match self.direction {
            Direction::Forward if covered.end == unread.end => return None,
            Direction::Reverse if covered.start == unread.start => return None,
            Direction::Forward => unread.start.clone_from(&covered.end),
            Direction::Reverse => unread.end.clone_from(&covered.start),
        }
        Some(unread)
    }

    /// Applies the buffered writes in `covered` to a page.
    fn overlay(&self, page: Vec<Pair>, writes: &Writes, covered: &KeyRange) -> Vec<Pair> {
        let end = match covered.end.as_slice() {
            [] => Unbounded,
            end => Excluded(end),
        };
        let writes = writes.range::<[u8], _>((Included(covered.start.as_slice()), end));
        if writes.clone().next().is_none() {
            return page;
        }

        let mut merged: BTreeMap<Vec<u8>, Vec<u8>> = page.into_iter().collect();
        for (key, write) in writes {
            match write.overlay() {
                Overlay::Value(_) if self.keys_only => merged.insert(key.clone(), Vec::new()),
                Overlay::Value(value) => merged.insert(key.clone(), value.to_vec()),
                Overlay::Absent => merged.remove(key),
                Overlay::None => None,
            };
        }

        match self.direction {
            Direction::Forward => merged.into_iter().collect(),
            Direction::Reverse => merged.into_iter().rev().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case(64, 100 => 128; "small values")]
    #[test_case(4096, 100 => 4096; "largest page")]
    #[test_case(64, 100 << 10 => 64; "medium values")]
    #[test_case(32, 8 << 20 => 2; "values at the default limit")]
    #[test_case(1, 64 << 20 => 1; "value above a page")]
    fn page_follows_the_size_of_the_pairs(pairs: usize, pair_bytes: usize) -> usize {
        next_page_pairs(pairs, pairs * pair_bytes)
    }
}
