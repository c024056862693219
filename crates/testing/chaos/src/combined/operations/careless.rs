//! A tenant that misuses its own keys, which share regions and logs with the tables.
//!
//! Nothing of this goes into the history, because it must not affect the tables.

use std::time::Duration;

use anyhow::ensure;
use futures::future::join_all;
use kvproto::kvrpcpb::{
    DeleteRangeRequest, PrewriteRequest, RawDeleteRangeRequest, ScanLockRequest,
};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use test_tools::requests;

use super::tool::try_ctl;
use super::{Operation, locks, overload, random_pause};
use crate::combined::layout::{KeyMode, memcomparable};
use crate::combined::pd::LOGICAL_BITS;
use crate::combined::rpc::{RangeRequest as _, Request};
use crate::combined::world::World;

/// Some are within a store's tolerance, and the others are rejected.
const CLOCK_ERRORS_MS: [u64; 5] = [20, 90, 500, 50_000, 86_400_000];
const KEYS: usize = 16;
const SHORT_TTL_MS: u64 = 500;
const ENDLESS_TTL_MS: u64 = 1 << 40;
/// An admin removes the locks that are left after this time.
const NEGLECT_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
enum Mistake {
    FastClock,
    SlowClock,
    AbandonedLocks,
    EndlessTtl,
    RangeDeletions,
    Overload,
}

/// `Overload` has many cases, so it is picked more often.
const MISTAKES: [Mistake; 7] = [
    Mistake::FastClock,
    Mistake::SlowClock,
    Mistake::AbandonedLocks,
    Mistake::EndlessTtl,
    Mistake::RangeDeletions,
    Mistake::Overload,
    Mistake::Overload,
];

struct Tenant<'a> {
    world: &'a World,
    prefix: String,
}

pub(super) async fn run(world: &World, rng: &mut StdRng) {
    let table = world.client.layout.random_table(KeyMode::Txn, rng);
    let tenant = Tenant {
        world,
        prefix: table.careless_prefix(),
    };

    // The test's GC resolves only the locks in the tables.
    let gc_hold = world.snapshot().await;
    world.careless_client.refresh().await;

    match MISTAKES.choose(rng).expect("there are mistakes") {
        Mistake::FastClock => tenant.use_fast_clock(rng).await,
        Mistake::SlowClock => tenant.commit_in_the_past(rng).await,
        Mistake::AbandonedLocks => {
            join_all((0..KEYS).map(|number| tenant.lock(number, SHORT_TTL_MS))).await;
        }
        Mistake::EndlessTtl => {
            tenant.lock(0, ENDLESS_TTL_MS).await;

            if rng.random() {
                // Beside a log, the age of the lock decides whether the store rejects this.
                random_pause(2 * NEGLECT_MAX, rng).await;
                tenant.delete_range(0).await;
            }
        }
        Mistake::RangeDeletions => {
            join_all((0..KEYS).map(|number| tenant.delete_range(number))).await;
        }
        // The last release has no limits against these requests.
        Mistake::Overload if world.profile.has(Operation::Upgrade) => {}
        Mistake::Overload => {
            // These keys lie between the tenant's first two, where `remove_locks` finds them.
            let prefix = format!("{}000/", tenant.prefix);
            overload::run(world, prefix, rng).await;
        }
    }

    random_pause(NEGLECT_MAX, rng).await;
    world
        .repeat_after_recovery(async || tenant.remove_locks().await)
        .await;
    world.note_activity(Operation::CarelessTenant, &[table], gc_hold.requested);
}

/// Deletes all keys of the tenant. The history does not know their values, which can be large, so
/// they would count as space that the stores have failed to reclaim.
pub(in crate::combined) async fn delete_keys(world: &World) -> anyhow::Result<()> {
    let admin = &world.client;
    let bounds_of = |mode: KeyMode, prefix: String| {
        let start = admin.layout.named_key(mode, prefix);

        // The tenant's keys go on in ASCII.
        let end = [start.as_slice(), &[u8::MAX]].concat();
        (start, end)
    };

    for table in admin.layout.tables() {
        if table.mode != KeyMode::Txn {
            continue;
        }

        let bounds = bounds_of(KeyMode::Txn, table.careless_prefix());
        let request = DeleteRangeRequest::over(bounds.clone());

        let error = locks::call(admin, &bounds.0, request).await.error;
        ensure!(
            error.is_empty(),
            "failed to delete a tenant's keys: {error}"
        );
    }

    let bounds = bounds_of(KeyMode::Raw, overload::RAW_PREFIX.to_owned());
    let request = RawDeleteRangeRequest::over(bounds.clone());

    let error = locks::call(admin, &bounds.0, request).await.error;
    ensure!(
        error.is_empty(),
        "failed to delete a tenant's keys: {error}"
    );
    Ok(())
}

impl Tenant<'_> {
    /// Regions split only at rows, so one region has all these keys.
    fn key(&self, number: usize) -> Vec<u8> {
        let name = format!("{}{number:03}", self.prefix);
        self.world.client.layout.named_key(KeyMode::Txn, name)
    }

    /// The tenant looks at no result.
    async fn send_once(&self, request: impl Request) {
        let client = &self.world.careless_client;

        let route = client.locate(&memcomparable(&self.key(0))).await;
        let _ = client.send_to_leader(&route, request).await;
    }

    fn prewrite(&self, number: usize, start_ts: u64, ttl_ms: u64) -> PrewriteRequest {
        let put = requests::put(self.key(number), "careless");

        let mut request = requests::prewrite([put], start_ts);
        request.set_lock_ttl(ttl_ms);
        request
    }

    async fn use_fast_clock(&self, rng: &mut StdRng) {
        for error_ms in CLOCK_ERRORS_MS {
            let ts = self.world.client.timestamp().await + (error_ms << LOGICAL_BITS);

            if rng.random() {
                let mut scan = requests::scan(self.key(0), 1, ts);
                scan.set_end_key(self.key(KEYS));
                self.send_once(scan).await;
            } else {
                let mut commit = self.prewrite(rng.random_range(0..KEYS), ts, SHORT_TTL_MS);
                commit.set_try_one_pc(true);
                self.send_once(commit).await;
            }
        }
    }

    async fn commit_in_the_past(&self, rng: &mut StdRng) {
        let client = &self.world.careless_client;

        for error_ms in CLOCK_ERRORS_MS {
            let number = rng.random_range(0..KEYS);
            let start_ts = client.timestamp().await - (error_ms << LOGICAL_BITS);

            let prewrite = self.prewrite(number, start_ts, SHORT_TTL_MS);
            locks::call(client, &self.key(number), prewrite).await;

            let commit = requests::commit([self.key(number)], start_ts, start_ts + 1);
            self.send_once(commit).await;
        }
    }

    /// It retries, so that no lock arrives after `remove_locks`.
    async fn lock(&self, number: usize, ttl_ms: u64) {
        let client = &self.world.careless_client;

        let prewrite = self.prewrite(number, client.timestamp().await, ttl_ms);
        locks::call(client, &self.key(number), prewrite).await;
    }

    async fn delete_range(&self, number: usize) {
        let request = DeleteRangeRequest::over((self.key(number), self.key(number + 1)));
        self.send_once(request).await;
    }

    /// The admin does this.
    async fn remove_locks(&self) {
        let admin = &self.world.client;

        let mut request = ScanLockRequest::over((self.key(0), self.key(KEYS)));
        request.set_max_version(u64::MAX);

        loop {
            let response = locks::call(admin, &self.key(0), request.clone()).await;
            if response.locks.is_empty() && !response.has_error() {
                return;
            }

            for lock in response.get_locks() {
                if lock.lock_ttl == SHORT_TTL_MS {
                    locks::resolve(admin, lock).await;
                } else {
                    // The next scan shows whether it has worked.
                    let _ =
                        try_ctl(self.world, &["abort-txn", &lock.lock_version.to_string()]).await;
                }
            }
            admin.back_off().await;
        }
    }
}
