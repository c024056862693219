//! The limits of the API. `docs/programs/http-api.md` states them.

use std::time::Duration;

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
/// A page ends with the item that reaches this size.
pub(crate) const PAGE_BYTES: usize = 4 << 20;

/// The memory that every request counts with.
pub(crate) const REQUEST_BYTES_MIN: usize = 64 << 10;

/// How many copies of a body or a page exist at once, on its way between the socket and the store.
pub(crate) const COPIES: usize = 4;

/// The requests in flight may take the server's memory limit divided by this.
const MEMORY_SHARE: usize = 8;
/// More requests in flight only increase the latency of each.
const IN_FLIGHT_BYTES_MAX: usize = 1 << 30;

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
    /// The server's `memory-usage-limit`.
    pub memory_limit_bytes: usize,
}

impl Limits {
    /// Returns the memory for the requests in flight and for unread responses.
    pub(crate) fn in_flight_bytes_max(&self) -> usize {
        // The share of one name must hold the largest request, with room for its response.
        let largest_request = COPIES * self.body_bytes_max.max(PAGE_BYTES);
        let needed = (SHARES + 1) * largest_request;

        let part_of_limit = self.memory_limit_bytes / MEMORY_SHARE;
        part_of_limit.min(IN_FLIGHT_BYTES_MAX).max(needed)
    }

    /// Returns how many lists read at once. Further ones wait, because each may gather a whole
    /// page.
    pub(crate) fn lists_max(&self) -> usize {
        self.in_flight_bytes_max() / (COPIES * PAGE_BYTES)
    }
}
