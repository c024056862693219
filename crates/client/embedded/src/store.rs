//! The three calls that a database makes to [`Storage`].

use api_version::ApiV1;
use engine_traits::KvEngine;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use kv::{LocalEngine, LocalRegion};
use kvproto_core::kvrpcpb::PrewriteRequest;
use lock_manager::NoDetector;
use storage::{GetCommand, Prewrite, ScanOptions, Storage};
use tracker::TrackerHandle;
use txn_types::{Direction, Key, KeyRange, ScanParts, TimeStamp};

use crate::Pair;

const STORE_ID: u64 = 1;
pub(crate) const REGION_ID: u64 = 2;
const PEER_ID: u64 = 3;

pub(crate) type LocalStorage<E> = Storage<LocalEngine<E>, NoDetector, ApiV1>;

pub(crate) type Call<'a, T> = BoxFuture<'a, storage::Result<T>>;

/// Returns the region that holds all keys.
pub(crate) fn region() -> LocalRegion {
    LocalRegion::all_keys(REGION_ID, STORE_ID, PEER_ID)
}

/// Keeps the type of the engine out of [`Db`](crate::Db). All keys are user keys.
pub(crate) trait Store: Send + Sync {
    fn read(&self, key: &[u8], ts: TimeStamp) -> Call<'_, Option<Vec<u8>>>;

    /// Returns the first `limit` pairs of `range` in the direction of `scan`.
    fn read_page(
        &self,
        range: &KeyRange,
        limit: usize,
        scan: &ScanParts,
        ts: TimeStamp,
    ) -> Call<'_, Vec<Pair>>;

    /// Commits a whole transaction with 1PC, and returns its commit timestamp.
    fn commit(&self, request: PrewriteRequest) -> Call<'_, TimeStamp>;
}

impl<E: KvEngine> Store for LocalStorage<E> {
    fn read(&self, key: &[u8], ts: TimeStamp) -> Call<'_, Option<Vec<u8>>> {
        let ctx = self.engine().region().context();
        let get = GetCommand::new(ctx, Key::from_raw(key), ts, TrackerHandle::default());

        self.get(get)
            .map_ok(|found| found.map(|entry| entry.value))
            .boxed()
    }

    fn read_page(
        &self,
        range: &KeyRange,
        limit: usize,
        scan: &ScanParts,
        ts: TimeStamp,
    ) -> Call<'_, Vec<Pair>> {
        let mut ctx = self.engine().region().context();
        ctx.set_not_fill_cache(!scan.fills_cache);

        // A reverse scan starts at its exclusive upper bound.
        let (start, end) = match scan.direction {
            Direction::Forward => (&range.start, &range.end),
            Direction::Reverse => (&range.end, &range.start),
        };
        let start = Key::from_raw(start);
        let end = (!end.is_empty()).then(|| Key::from_raw(end));

        let options = ScanOptions {
            limit,
            key_only: scan.keys_only,
            reverse: scan.direction == Direction::Reverse,
            ..ScanOptions::default()
        };
        let rows = self.scan(ctx, start, end, options, ts, TrackerHandle::default());

        Box::pin(async move {
            let rows = rows.await?.into_iter();
            rows.map(|row| row.map(|(key, entry)| (key, entry.value)))
                .collect()
        })
    }

    fn commit(&self, mut request: PrewriteRequest) -> Call<'_, TimeStamp> {
        request.set_context(self.engine().region().context());
        request.set_try_one_pc(true);

        Box::pin(async move {
            let prewrite = Prewrite::try_from(request)?;
            let tracker = TrackerHandle::default();
            let result = self.sched_txn_command(prewrite, tracker).await?;

            // Only a stored lock, a repeated key, a `max_commit_ts` or PD can prevent 1PC.
            let commit_ts = result.one_pc_commit_ts;
            assert!(!commit_ts.is_zero(), "a commit has fallen back to 2PC");
            Ok(commit_ts)
        })
    }
}
