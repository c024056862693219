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

/// The lists that read at once. Further ones wait, because each may gather a whole page.
pub(crate) const LISTS_MAX: usize = 64;

/// The memory for the requests in flight and for unread responses. A request counts with its body,
/// and with at least [`REQUEST_BYTES_MIN`].
pub(crate) const IN_FLIGHT_BYTES_MAX: usize = 256 << 20;
pub(crate) const REQUEST_BYTES_MIN: usize = 64 << 10;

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
