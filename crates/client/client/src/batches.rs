//! Divides sorted keys into requests by region and size, and runs those concurrently.
//!
//! [`Router::batches`] divides by the regions that the cache knows. A region may split after that,
//! so the task of a batch calls [`Router::call_first`] until none of its keys is left.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kvproto::kvrpcpb::{KvPair, Mutation};

use crate::attempts::Attempts;
use crate::message::Rpc;
use crate::region_cache::Route;
use crate::router::{Router, Sent};
use crate::{Error, Result};

/// A batch is one Raft entry, which delays the other writes of its region. A larger item is a batch
/// by itself.
const BATCH_BYTES_MAX: usize = 256 << 10;
const BATCH_ITEMS_MAX: usize = 1024;

/// The batches that one call has in flight.
const CONCURRENT_BATCHES_MAX: usize = 16;

/// An element of a request that has a key.
pub(crate) trait Item {
    fn key(&self) -> &[u8];

    /// Returns about how many bytes it adds to a request.
    fn bytes(&self) -> usize;
}

impl Item for Vec<u8> {
    fn key(&self) -> &[u8] {
        self
    }

    fn bytes(&self) -> usize {
        self.len()
    }
}

impl Item for Mutation {
    fn key(&self) -> &[u8] {
        &self.key
    }

    fn bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }
}

impl Item for KvPair {
    fn key(&self) -> &[u8] {
        &self.key
    }

    fn bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }
}

impl Router {
    /// Divides `items`, which are sorted by key.
    pub(crate) async fn batches<'a, T: Item>(&self, mut items: &'a [T]) -> Result<Vec<&'a [T]>> {
        let mut batches = Vec::new();
        let mut attempts = self.attempts();

        while let Some(first) = items.first() {
            let route = self.locate(first.key(), &mut attempts).await?;
            attempts.on_progress();

            let (batch, rest) = items.split_at(self.batch_length(items, &route));
            batches.push(batch);
            items = rest;
        }
        Ok(batches)
    }

    /// Returns how many of the first `items` fit into one request to `route`, the region of the
    /// very first.
    fn batch_length<T: Item>(&self, items: &[T], route: &Route) -> usize {
        let mut bytes = items[0].bytes();
        let fits = |item: &&T| {
            bytes += item.bytes();
            bytes <= BATCH_BYTES_MAX && route.contains(&self.keyspace().region_key(item.key()))
        };

        let others = items.iter().take(BATCH_ITEMS_MAX).skip(1);
        1 + others.take_while(fits).count()
    }

    /// Sends as many of the first `items` as fit into one request, until a store serves it. Returns
    /// the response and the items that were not sent. `items` are sorted and not empty.
    pub(crate) async fn call_first<'a, T: Item, R: Rpc>(
        &self,
        items: &'a [T],
        attempts: &mut Attempts<'_>,
        mut request: impl FnMut(&[T]) -> R,
    ) -> Result<(R::Response, &'a [T])> {
        loop {
            let route = self.locate(items[0].key(), attempts).await?;
            let length = self.batch_length(items, &route).min(attempts.items_max);
            let (batch, rest) = items.split_at(length);

            match self.send(&route, request(batch), attempts).await? {
                Sent::Served(response) => return Ok((response, rest)),
                Sent::Retry => {}
                Sent::TooLarge(_) if length > 1 => attempts.items_max = length / 2,
                Sent::TooLarge(reason) => return Err(Error::rejected(reason)),
            }
        }
    }

    /// Sends requests for all `items` one after the other, and passes each response to `check`.
    pub(crate) async fn call_all<T: Item, R: Rpc>(
        &self,
        mut items: &[T],
        mut attempts: Attempts<'_>,
        request: impl Fn(&[T]) -> R,
        mut check: impl FnMut(R::Response) -> Result<()>,
    ) -> Result<()> {
        while !items.is_empty() {
            let (response, rest) = self.call_first(items, &mut attempts, &request).await?;
            check(response)?;

            attempts.on_progress();
            items = rest;
        }
        Ok(())
    }
}

/// Starts `tasks` in order, a few at a time. Returns their results in any order. The first error
/// drops the others.
pub(crate) async fn concurrently<T>(
    mut tasks: Vec<impl Future<Output = Result<T>>>,
) -> Result<Vec<T>> {
    // The usual case needs no set.
    if tasks.len() == 1
        && let Some(task) = tasks.pop()
    {
        return Ok(vec![task.await?]);
    }

    let mut results = Vec::with_capacity(tasks.len());
    let mut waiting = tasks.into_iter();
    let mut running: FuturesUnordered<_> = waiting.by_ref().take(CONCURRENT_BATCHES_MAX).collect();

    while let Some(result) = running.next().await {
        results.push(result?);
        running.extend(waiting.next());
    }
    Ok(results)
}
