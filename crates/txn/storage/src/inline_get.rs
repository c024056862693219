//! Inline gets: a key that is in a memtable or the block cache is read on the caller's thread.
//!
//! Sending a task to another thread and waiting for its result costs several times as much as
//! reading a cached key. So a get is first tried inline, on a snapshot that neither reads files nor
//! skips many entries. A get that needs more goes to the read pool as if it had not been tried. A
//! get that is served inline is never rejected because the pool is full.
//!
//! Must never: block, or do an unbounded amount of work.

use std::future::{Future, ready};

use api_version::KvFormat;
use futures::future::Either;
use kv::Engine;
use lock_manager::LockManager;
use mvcc::ValueEntry;

use crate::get_runs::{GetCommand, PointRead, RawGetCommand};
use crate::{Error, Result, Storage, metrics, statistics};

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Returns the result of a get if it needs neither waiting nor disk I/O.
    pub fn try_get(&self, get: &GetCommand) -> Option<Result<Option<ValueEntry>>> {
        self.get_from_memory(get)
    }

    /// Returns the result of a raw get if it needs neither waiting nor disk I/O.
    pub fn try_raw_get(&self, get: &RawGetCommand) -> Option<Result<Option<Vec<u8>>>> {
        self.get_from_memory(get)
    }

    /// Runs a single get, inline if possible.
    pub(crate) fn get_one<R: PointRead<E, L, F>>(
        &self,
        read: R,
    ) -> impl Future<Output = Result<R::Output>> + Send + 'static + use<E, L, F, R> {
        match self.get_from_memory(&read) {
            Some(result) => Either::Left(ready(result)),
            None => Either::Right(self.get_in_pool(read)),
        }
    }

    /// Returns the result if the get needs neither waiting nor disk I/O.
    fn get_from_memory<R: PointRead<E, L, F>>(&self, read: &R) -> Option<Result<R::Output>> {
        let clock = self.scheduler.clock();
        let begun = clock.now();
        let snapshot = match read.prepare(self) {
            Ok(()) => self
                .engine
                .memory_snapshot(read.ctx(), read.ts(), read.key())?
                .map_err(Error::from),
            Err(error) => Err(error),
        };
        let result = snapshot.and_then(|snapshot| read.read(self, snapshot));
        match &result {
            Err(error) if error.is_not_in_memory() => return None,
            // The `max_ts` limit may be stale. A task in the pool can wait for PD to refresh it.
            Err(Error::InvalidMaxTsUpdate(_)) => return None,
            Err(error) => error.log_corruption(R::KIND),
            Ok(_) => {}
        }
        metrics::COMMANDS.add([R::KIND], 1);
        statistics::record_read(read.tracker(), begun, begun, clock.now());
        Some(result)
    }
}
