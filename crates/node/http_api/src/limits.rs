//! The limits of the API. `docs/programs/http-api.md` states them.

use std::time::Duration;

use runtime::quota::Quota;

/// The comparisons of a transaction, and the operations in each of its lists.
pub(crate) const OPERATIONS_MAX: usize = 128;

/// The keys and values that a transaction reads, and those that it returns.
pub(crate) const TXN_READ_BYTES_MAX: usize = 16 << 20;

/// The keys in all ranges of a transaction.
pub(crate) const TXN_RANGE_KEYS_MAX: usize = 1000;

/// The response to a request with an idempotency key.
pub(crate) const RECORDED_RESPONSE_BYTES_MAX: usize = 1 << 20;

pub(crate) const PAGE_ITEMS_DEFAULT: usize = 100;
pub(crate) const PAGE_ITEMS_MAX: usize = 1000;
/// The keys that one page counts.
pub(crate) const PAGE_COUNT_MAX: usize = 100_000;
/// A page ends with the item that reaches this size, counted with its escapes.
pub(crate) const PAGE_BYTES: usize = 4 << 20;

/// The memory that every request counts with.
pub(crate) const REQUEST_BYTES_MIN: usize = 64 << 10;

/// How many copies of a body or a page exist at once, on its way between the socket and the store.
pub(crate) const COPIES: usize = 4;

/// The head of a request. Hyper limits the URL in it to 64 KiB.
pub(crate) const HEAD_BYTES_MAX: usize = 128 << 10;

/// The percentages of the API's memory quota that one request, all watches, and the read buffers of
/// all connections may take. Each leaves room for the requests of others.
const REQUEST_MEMORY_PERCENT: usize = 75;
const WATCHES_MEMORY_PERCENT: usize = 75;
const READ_BUFFERS_MEMORY_PERCENT: usize = 25;

/// A name with a scoped role may use each limit of the server divided by this.
pub(crate) const SHARES: usize = 4;

/// The time that a client has to send a body.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a request waits for an unavailable cluster, and how long it retries conflicts.
pub(crate) const CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);

/// The limits that depend on the server.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The size of a request body.
    pub body_bytes_max: usize,
    /// The open watches.
    pub watches_max: usize,
    /// The open connections, including those of watches.
    pub connections_max: usize,
}

/// The API's memory quota, and its parts.
#[derive(Clone)]
pub(crate) struct Quotas {
    pub(crate) api: Quota,
    pub(crate) watches: Quota,
    pub(crate) read_buffers: Quota,
    pub(crate) request_bytes_max: usize,
}

impl Quotas {
    pub(crate) fn new(api: Quota) -> Quotas {
        let part = |percent: usize| api.capacity() / 100 * percent;

        Quotas {
            watches: api.child("watches", part(WATCHES_MEMORY_PERCENT)),
            read_buffers: api.child("read-buffers", part(READ_BUFFERS_MEMORY_PERCENT)),
            request_bytes_max: part(REQUEST_MEMORY_PERCENT),
            api,
        }
    }

    /// Returns how many lists read at once. Further ones wait, because each may gather a whole
    /// page.
    pub(crate) fn lists_max(&self) -> usize {
        (self.api.capacity() / (COPIES * PAGE_BYTES)).max(1)
    }
}

/// Returns the part of `quota` that belongs to one name or one connection.
pub(crate) fn share_of(quota: &Quota, holder: &str) -> Quota {
    quota.share(holder, quota.capacity() / SHARES)
}
