//! The tree of memory quotas of a server: all memory whose amount its clients and peers decide.
//!
//! ```text
//! process
//! ├── requests          the store's requests and unread responses
//! ├── pd                the embedded PD
//! ├── links             Raft messages that are being received
//! └── http-and-feeds
//!     ├── http-api
//!     ├── feeds
//!     └── log-backup    the buffers of its flushes
//! ```
//!
//! Only `requests` has a budget in the [`MemoryPlan`]. The other quotas are nearly empty on most
//! servers, and budgets for their peaks would leave a small server no block cache. So they borrow
//! from the block cache, which shrinks while they are in use.
//!
//! However small the limit, a full `http-and-feeds` leaves `requests` and `pd` their capacities.
//! Under a limit below 512 MiB, the peaks of all quotas together can therefore exceed that limit.

use runtime::quota::Quota;

use super::MemoryPlan;
use crate::Config;

const MIB: u64 = 1 << 20;

/// The block cache keeps this fraction of its capacity, for index and filter blocks.
const KEPT_CACHE_DIVISOR: u64 = 8;
/// The block cache shrinks in steps of this size, so that it is not resized all the time.
const CACHE_STEP: u64 = 4 * MIB;

/// Three of PD's largest messages.
const PD_MIN: u64 = 48 * MIB;
/// The largest request body with its decoded form and its response.
const HTTP_API_MIN: u64 = 80 * MIB;
/// A body counts four times, and a quarter of the quota must hold it with room for its response.
const HTTP_API_BODIES_MIN: u64 = 20;
/// More than the entries that one other store may have in flight.
const LINKS_MIN: u64 = 64 * MIB;
/// What PD, the HTTP API and feeds together leave to links: two of the largest Raft entries.
const LINKS_GUARANTEED: u64 = 16 * MIB;

/// The quotas of a server's components. Clones share the quotas.
#[derive(Clone, Debug)]
pub struct MemoryQuotas {
    /// The ancestor of all the others.
    pub root: Quota,
    /// The store's requests in flight, and the responses that clients have not read.
    pub requests: Quota,
    /// The embedded PD.
    pub pd: Quota,
    /// The HTTP API.
    pub http_api: Quota,
    /// The queues of change feeds and of log backup.
    pub feeds: Quota,
    /// The entries that log backup has not flushed yet.
    pub log_backup: Quota,
    /// The links from other stores.
    pub links: Quota,
    /// The parent of `http_api`, `feeds` and `log_backup`.
    http_and_feeds: Quota,
}

impl MemoryQuotas {
    /// Creates the quotas of a server with this configuration.
    pub fn new(config: &Config) -> MemoryQuotas {
        let plan = config.memory_plan();
        let two_writes = config.storage.storage.max_write_size.0.saturating_mul(2);
        let links = (plan.limit / 32).max(LINKS_MIN).max(two_writes);
        let log_backup = plan.limit / 8;
        let feeds = config.effective_cdc().sink_memory_quota.0;

        let root = Quota::root("process", root_capacity(config));
        let http_and_feeds = root.child("http-and-feeds", http_and_feeds_capacity(config));

        MemoryQuotas {
            requests: root.child("requests", to_usize(plan.requests)),
            pd: root.child("pd", to_usize(pd_bytes(config))),
            links: root.child("links", to_usize(links)),
            http_api: http_and_feeds.child("http-api", to_usize(http_api_bytes(config))),
            feeds: http_and_feeds.child("feeds", to_usize(feeds)),
            log_backup: http_and_feeds.child("log-backup", to_usize(log_backup)),
            http_and_feeds,
            root,
        }
    }

    /// Resizes the ancestors of `requests` and `feeds` after an online change of
    /// `storage.memory-quota` or `cdc.sink-memory-quota`. Their owners resize those two.
    pub fn reconfigure(&self, config: &Config) {
        self.root.set_capacity(root_capacity(config));
        self.http_and_feeds
            .set_capacity(http_and_feeds_capacity(config));
    }

    /// Waits until the quotas hold more than the budget of `requests`, so that the block cache has
    /// to shrink. Only one task may call it.
    pub async fn until_borrowing(&self) {
        self.root.until_used_above(self.requests.capacity()).await;
    }

    /// Returns the capacity that the block cache may have now, out of its `planned_bytes`.
    pub fn block_cache_capacity(&self, planned_bytes: u64) -> u64 {
        let borrowed = self.root.used().saturating_sub(self.requests.capacity());
        let borrowed = (borrowed as u64).next_multiple_of(CACHE_STEP);

        let kept = planned_bytes / KEPT_CACHE_DIVISOR;
        planned_bytes.saturating_sub(borrowed).max(kept)
    }
}

fn root_capacity(config: &Config) -> usize {
    let requests = config.memory_plan().requests;
    to_usize(requests.saturating_add(borrowable_bytes(config)))
}

/// Slow watchers and HTTP clients must not take the memory that the cluster itself needs.
fn http_and_feeds_capacity(config: &Config) -> usize {
    let of_cluster = pd_bytes(config) + LINKS_GUARANTEED;
    to_usize(borrowable_bytes(config).saturating_sub(of_cluster))
}

fn pd_bytes(config: &Config) -> u64 {
    (config.memory_plan().limit / 32).max(PD_MIN)
}

fn http_api_bytes(config: &Config) -> u64 {
    let body_bytes_max = config.api.max_body_size.0;
    let largest_bodies = body_bytes_max.saturating_mul(HTTP_API_BODIES_MIN);

    let part_of_limit = config.memory_plan().limit / 8;
    part_of_limit.max(HTTP_API_MIN).max(largest_bodies)
}

/// Returns the memory that all quotas except `requests` may hold together.
fn borrowable_bytes(config: &Config) -> u64 {
    // An operator who sets a small block cache does not mean to starve PD, so this starts from the
    // derived size.
    let mut derived = config.clone();
    derived.storage.block_cache.capacity.0 = 0;
    let block_cache = MemoryPlan::of(&derived).block_cache;
    let lent = block_cache - block_cache / KEPT_CACHE_DIVISOR;

    // With less, the HTTP API could fill the root, and the store would reject every request.
    let needed = http_api_bytes(config).saturating_add(pd_bytes(config) + LINKS_GUARANTEED);

    // An explicit quota for feeds is honoured even beyond the limit, like any explicit budget.
    let explicit_feeds = config.cdc.sink_memory_quota.0;
    lent.max(needed).saturating_add(explicit_feeds)
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use online_config::ReadableSize;
    use runtime::quota::Reservation;

    use super::*;

    fn limited(mib: u64) -> Config {
        Config {
            memory_usage_limit: ReadableSize::mb(mib),
            ..Config::default()
        }
    }

    fn fill(quota: &Quota) -> Reservation {
        quota.reserve(quota.available()).unwrap()
    }

    #[test]
    fn full_quotas_and_the_shrunken_block_cache_fit_into_the_limit() {
        for mib in [512, 1 << 10, 8 << 10] {
            let config = limited(mib);
            let plan = config.memory_plan();
            let quotas = MemoryQuotas::new(&config);
            assert_eq!(
                quotas.block_cache_capacity(plan.block_cache),
                plan.block_cache
            );

            let _held = fill(&quotas.root);
            let cache = quotas.block_cache_capacity(plan.block_cache);
            let others = plan.total() - plan.block_cache - plan.requests;

            let total = others + cache + quotas.root.used() as u64;
            assert!(total <= plan.limit, "{mib} MiB: {total}");
        }
    }

    #[test]
    fn http_clients_and_feeds_leave_room_for_pd_the_store_and_links() {
        for mib in [256, 512, 8 << 10] {
            let quotas = MemoryQuotas::new(&limited(mib));
            let _http = fill(&quotas.http_api);
            let _feeds = fill(&quotas.feeds);

            let _pd = quotas.pd.reserve(quotas.pd.capacity()).unwrap();
            let _requests = quotas.requests.reserve(quotas.requests.capacity()).unwrap();
            assert!(quotas.links.available() as u64 >= LINKS_GUARANTEED);
        }
    }

    #[test]
    fn raised_body_size_gets_its_memory_under_a_small_limit() {
        let mut config = limited(512);
        config.api.max_body_size = ReadableSize::mb(16);

        let available = MemoryQuotas::new(&config).http_api.available();
        assert_eq!(available as u64, HTTP_API_BODIES_MIN * 16 * MIB);
    }

    #[test]
    fn quota_of_feeds_can_be_raised_online() {
        let mut config = limited(512);
        let quotas = MemoryQuotas::new(&config);

        config.cdc.sink_memory_quota = ReadableSize::mb(600);
        quotas.reconfigure(&config);
        quotas.feeds.set_capacity(600 << 20);

        assert_eq!(quotas.feeds.available(), 600 << 20);
    }

    #[test]
    fn explicit_quota_of_feeds_is_available_in_full() {
        let mut config = limited(512);
        config.cdc.sink_memory_quota = ReadableSize::mb(600);

        assert_eq!(MemoryQuotas::new(&config).feeds.available(), 600 << 20);
    }
}
