//! The raw API: single keys and ranges without transactions.

use std::collections::BTreeMap;
use std::time::Duration;

use kvproto::kvrpcpb::{
    self, KvPair, RawBatchDeleteRequest, RawBatchDeleteResponse, RawBatchGetRequest,
    RawBatchGetResponse, RawBatchPutRequest, RawBatchPutResponse, RawCASRequest,
    RawChecksumRequest, RawDeleteRangeRequest, RawGetKeyTTLRequest, RawGetRequest, RawPutRequest,
};
use txn_types::KeyRange;

use crate::attempts::{Attempts, InDoubt, Resend};
use crate::batches::{Item, concurrently};
use crate::error::check_text;
use crate::lock_resolver::rejected;
use crate::message::Rpc;
use crate::router::{Router, Sent};
use crate::scan::{self, Source};
use crate::{Client, Error, KeySpan, Pairs, Result, Scan};

/// A column family of raw keys. API V2 and API V1 with TTL have only the default one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ColumnFamily {
    /// `default`.
    #[default]
    Default,
    /// `lock`.
    Lock,
    /// `write`.
    Write,
}

/// How long a raw key will live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ttl {
    /// It does not expire.
    Forever,
    /// It expires after this time.
    Remaining(Duration),
}

/// The result of [`RawClient::compare_and_swap`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "the value may not have been written"]
pub struct Swap {
    /// Whether the new value was written.
    pub is_swapped: bool,
    /// The value that the key had.
    pub previous: Option<Vec<u8>>,
}

/// The result of [`RawClient::checksum`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Checksum {
    /// The XOR of the CRC-64 of each key and its value. A key includes the prefix of its keyspace.
    pub crc64_xor: u64,
    /// The number of pairs.
    pub pairs: u64,
    /// Their size.
    pub bytes: u64,
}

/// Reads and writes raw keys. [`Client::raw`] returns it, and it is cheap to clone.
///
/// A write of one key is atomic. A call with several keys or a range is not, and may have been
/// applied in part when it fails.
///
/// A write is applied at most once. If its response is lost, it fails with [`Error::Undetermined`],
/// unless the client comes from [`with_repeated_writes`](Self::with_repeated_writes).
///
/// ```no_run
/// # async fn example(client: client::Client) -> client::Result<()> {
/// let sessions = client.raw().with_ttl(std::time::Duration::from_secs(3600));
///
/// sessions.put("session/7", "alice").await?;
/// assert_eq!(sessions.get("session/7").await?, Some(b"alice".to_vec()));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct RawClient {
    client: Client,
    cf: ColumnFamily,
    /// 0 if written keys do not expire.
    ttl_secs: u64,
    for_cas: bool,
    /// Applies to puts and deletes.
    resend: Resend,
}

impl RawClient {
    pub(crate) fn new(client: Client) -> RawClient {
        RawClient {
            client,
            cf: ColumnFamily::Default,
            ttl_secs: 0,
            for_cas: false,
            resend: Resend::UnlessInDoubt,
        }
    }

    /// Returns a client for another column family.
    #[must_use]
    pub fn with_cf(mut self, cf: ColumnFamily) -> RawClient {
        self.cf = cf;
        self
    }

    /// Returns a client whose writes expire after `ttl`, rounded up to seconds and at least one.
    /// The stores need `storage.enable-ttl`.
    #[must_use]
    pub fn with_ttl(mut self, ttl: Duration) -> RawClient {
        let has_fraction = ttl.subsec_nanos() > 0;
        self.ttl_secs = ttl.as_secs().saturating_add(has_fraction.into()).max(1);
        self
    }

    /// Returns a client whose puts and deletes are ordered with compare-and-swap on TiKV, which
    /// makes them slower there. This project's server orders all raw writes.
    #[must_use]
    pub fn with_atomic_writes(mut self) -> RawClient {
        self.for_cas = true;
        self
    }

    /// Returns a client that repeats a put or delete whose response is lost, so that a failover
    /// fails no call.
    ///
    /// The stores may then apply the write twice, the second time over a later write. That suits
    /// keys that never get two different values, and caches.
    #[must_use]
    pub fn with_repeated_writes(mut self) -> RawClient {
        self.resend = Resend::Always;
        self
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn router(&self) -> &Router {
        self.client.raw_router()
    }

    pub(crate) fn cf_name(&self) -> String {
        let name = match self.cf {
            // API V2 rejects any name, even that of the default column family.
            ColumnFamily::Default => "",
            ColumnFamily::Lock => "lock",
            ColumnFamily::Write => "write",
        };
        name.to_owned()
    }

    /// Returns the value of a key.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        let router = self.router();
        let key = router.keyspace().request_key(key);

        let request = || {
            let mut request = RawGetRequest::default();
            request.set_key(key.clone());
            request.set_cf(self.cf_name());
            request
        };
        let response = router.call(&key, &mut router.attempts(), request).await?;

        check_text(response.error)?;
        Ok((!response.not_found).then_some(response.value))
    }

    /// Returns those of `keys` that have a value.
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        let keyspace = self.router().keyspace();
        let keys = keyspace.request_keys(keys);

        let mut tasks = Vec::new();
        for batch in self.router().batches(&keys).await? {
            tasks.push(self.get_batch(batch));
        }

        let pairs = concurrently(tasks).await?.into_iter().flatten();
        Ok(pairs
            .map(|pair| (keyspace.user_key(pair.key), pair.value))
            .collect())
    }

    async fn get_batch(&self, keys: &[Vec<u8>]) -> Result<Vec<KvPair>> {
        let request = |keys: &[Vec<u8>]| {
            let mut request = RawBatchGetRequest::default();
            request.set_keys(keys.into());
            request.set_cf(self.cf_name());
            request
        };

        let mut pairs = Vec::new();
        let collect = |response: RawBatchGetResponse| {
            pairs.extend(response.pairs);
            Ok(())
        };

        let router = self.router();
        router
            .call_all(keys, router.attempts(), request, collect)
            .await?;

        match pairs.iter().find_map(|pair| pair.error.as_ref()) {
            Some(error) => Err(rejected(error)),
            None => Ok(pairs),
        }
    }

    /// Returns how long a key will live, or `None` if it has no value.
    pub async fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Option<Ttl>> {
        let router = self.router();
        let key = router.keyspace().request_key(key);

        let request = || {
            let mut request = RawGetKeyTTLRequest::default();
            request.set_key(key.clone());
            request.set_cf(self.cf_name());
            request
        };
        let response = router.call(&key, &mut router.attempts(), request).await?;
        check_text(response.error)?;

        let ttl = match response.ttl {
            0 => Ttl::Forever,
            secs => Ttl::Remaining(Duration::from_secs(secs)),
        };
        Ok((!response.not_found).then_some(ttl))
    }

    /// Returns the pairs of a range, as a stream that fetches them page by page. Each page shows
    /// the keys as they are when it is fetched.
    pub fn scan(&self, scan: impl Into<Scan>) -> Pairs<'_> {
        scan::stream(Source::Raw(self), scan.into())
    }

    /// Writes a key.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Vec<u8>>) -> Result<()> {
        let key = self.router().keyspace().request_key(key);
        let value = value.into();

        let request = || {
            let mut request = RawPutRequest::default();
            request.set_key(key.clone());
            request.set_value(value.clone());
            request.set_cf(self.cf_name());
            request.set_ttl(self.ttl_secs);
            request.set_for_cas(self.for_cas);
            request
        };

        let in_doubt = InDoubt::default();
        let mut attempts = self.write_attempts(&in_doubt);
        let response = self.router().call(&key, &mut attempts, request).await;

        let result = response.and_then(|response| check_text(response.error));
        undetermined_if(&in_doubt, result)
    }

    /// Writes many keys. Of two pairs with the same key, the later one is written.
    pub async fn batch_put<K, V>(&self, pairs: impl IntoIterator<Item = (K, V)>) -> Result<()>
    where
        K: AsRef<[u8]>,
        V: Into<Vec<u8>>,
    {
        let pairs = self.sorted_pairs(pairs);

        let request = |pairs: &[KvPair]| {
            let mut request = RawBatchPutRequest::default();
            request.set_pairs(pairs.into());
            request.set_cf(self.cf_name());
            request.set_ttls(vec![self.ttl_secs]);
            request.set_for_cas(self.for_cas);
            request
        };
        let check = |response: RawBatchPutResponse| check_text(response.error);

        let in_doubt = InDoubt::default();
        let mut tasks = Vec::new();
        for batch in self.router().batches(&pairs).await? {
            tasks.push(self.write_batch(batch, &in_doubt, request, check));
        }
        undetermined_if(&in_doubt, concurrently(tasks).await.map(drop))
    }

    fn sorted_pairs<K, V>(&self, pairs: impl IntoIterator<Item = (K, V)>) -> Vec<KvPair>
    where
        K: AsRef<[u8]>,
        V: Into<Vec<u8>>,
    {
        let mut values = BTreeMap::new();
        for (key, value) in pairs {
            values.insert(self.router().keyspace().request_key(key), value.into());
        }

        let message = |(key, value)| {
            let mut pair = KvPair::default();
            pair.set_key(key);
            pair.set_value(value);
            pair
        };
        values.into_iter().map(message).collect()
    }

    /// Deletes a key.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<()> {
        self.batch_delete([key]).await
    }

    /// Deletes many keys.
    pub async fn batch_delete(&self, keys: impl IntoIterator<Item: AsRef<[u8]>>) -> Result<()> {
        let keys = self.router().keyspace().request_keys(keys);

        let request = |keys: &[Vec<u8>]| {
            let mut request = RawBatchDeleteRequest::default();
            request.set_keys(keys.into());
            request.set_cf(self.cf_name());
            request.set_for_cas(self.for_cas);
            request
        };
        let check = |response: RawBatchDeleteResponse| check_text(response.error);

        let in_doubt = InDoubt::default();
        let mut tasks = Vec::new();
        for batch in self.router().batches(&keys).await? {
            tasks.push(self.write_batch(batch, &in_doubt, request, check));
        }
        undetermined_if(&in_doubt, concurrently(tasks).await.map(drop))
    }

    /// The timeout of a batch starts when its turn comes.
    async fn write_batch<T: Item, R: Rpc>(
        &self,
        items: &[T],
        in_doubt: &InDoubt,
        request: impl Fn(&[T]) -> R,
        check: impl FnMut(R::Response) -> Result<()>,
    ) -> Result<()> {
        let attempts = self.write_attempts(in_doubt);
        let router = self.router();
        router.call_all(items, attempts, request, check).await
    }

    /// Writes `value` if the key has the value `expected`, or has none if that is `None`.
    ///
    /// If its response is lost, it fails with [`Error::Undetermined`], even in a client from
    /// [`with_repeated_writes`](Self::with_repeated_writes).
    pub async fn compare_and_swap(
        &self,
        key: impl AsRef<[u8]>,
        expected: Option<&[u8]>,
        value: impl Into<Vec<u8>>,
    ) -> Result<Swap> {
        let router = self.router();
        let key = router.keyspace().request_key(key);
        let value = value.into();

        let request = || {
            let mut request = RawCASRequest::default();
            request.set_key(key.clone());
            request.set_value(value.clone());
            request.set_previous_not_exist(expected.is_none());
            request.set_previous_value(expected.unwrap_or_default().to_vec());
            request.set_cf(self.cf_name());
            request.set_ttl(self.ttl_secs);
            request
        };

        let mut attempts = router.attempts();
        attempts.resend = Resend::UnlessInDoubt;
        let response = router.call(&key, &mut attempts, request).await?;

        check_text(response.error)?;
        Ok(Swap {
            is_swapped: response.succeed,
            previous: (!response.previous_not_exist).then_some(response.previous_value),
        })
    }

    /// Deletes all keys of a range, region by region.
    pub async fn delete_range(&self, span: impl Into<KeySpan>) -> Result<()> {
        let request = |part: &KeyRange| {
            let mut request = RawDeleteRangeRequest::default();
            request.set_start_key(part.start.clone());
            request.set_end_key(part.end.clone());
            request.set_cf(self.cf_name());
            request
        };
        let check = |response: kvrpcpb::RawDeleteRangeResponse| check_text(response.error);

        let in_doubt = InDoubt::default();
        let attempts = self.write_attempts(&in_doubt);
        let deleted = self.call_regions(span.into(), attempts, request, check);
        undetermined_if(&in_doubt, deleted.await)
    }

    /// Lets the stores compute the checksum of a range of the default column family.
    pub async fn checksum(&self, span: impl Into<KeySpan>) -> Result<Checksum> {
        if self.cf != ColumnFamily::Default {
            let reason = "a checksum covers only the default column family";
            return Err(Error::Invalid(reason.to_owned()));
        }

        let request = |part: &KeyRange| {
            let mut request = RawChecksumRequest::default();
            let range = request.mut_ranges().push_default();
            range.set_start_key(part.start.clone());
            range.set_end_key(part.end.clone());
            request
        };

        let mut total = Checksum::default();
        let add = |response: kvrpcpb::RawChecksumResponse| {
            total.crc64_xor ^= response.checksum;
            total.pairs += response.total_kvs;
            total.bytes += response.total_bytes;
            check_text(response.error)
        };

        let attempts = self.router().attempts();
        self.call_regions(span.into(), attempts, request, add)
            .await?;
        Ok(total)
    }

    /// Sends a request for the part of `span` in each region, in key order.
    async fn call_regions<R: Rpc>(
        &self,
        span: KeySpan,
        mut attempts: Attempts<'_>,
        request: impl Fn(&KeyRange) -> R,
        mut check: impl FnMut(R::Response) -> Result<()>,
    ) -> Result<()> {
        let router = self.router();
        let Some(mut rest) = router.keyspace().request_range(&span) else {
            return Ok(());
        };

        loop {
            let route = router.locate(&rest.start, &mut attempts).await?;
            let part = router.part_in(&rest, &route);

            match router.send(&route, request(&part), &mut attempts).await? {
                Sent::Served(response) => check(response)?,
                Sent::Retry => continue,
                Sent::TooLarge(reason) => return Err(Error::rejected(reason)),
            }

            if part.end == rest.end {
                return Ok(());
            }
            attempts.on_progress();
            rest.start = part.end;
        }
    }

    fn write_attempts<'a>(&'a self, in_doubt: &'a InDoubt) -> Attempts<'a> {
        let mut attempts = self.router().attempts().counted_in(in_doubt);
        attempts.resend = self.resend;
        attempts
    }
}

/// Reports a write that has timed out as undetermined if one of its requests is in doubt.
fn undetermined_if(in_doubt: &InDoubt, result: Result<()>) -> Result<()> {
    match result {
        Err(Error::Unavailable(failure)) if in_doubt.any() => Err(Error::Undetermined(failure)),
        result => result,
    }
}
