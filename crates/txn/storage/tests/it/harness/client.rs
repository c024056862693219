//! Sends kvrpcpb requests to any storage, as the gRPC service does.

use api_version::KvFormat;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use kv::Engine;
use kvproto_core::kvrpcpb::{self, Context, LockInfo};
use lock_manager::LockManager;
use mvcc::ValueEntry;
use storage::{GetCommand, RawGetCommand, RawKvPair, RawScanRequest, Result, Storage, TxnCommand};
use txn_types::Key;

use super::world::tracker;

/// A pessimistic rollback without keys releases all locks of its transaction in the region.
pub(crate) const ALL_KEYS: [&[u8]; 0] = [];

pub(crate) type Response<T> = BoxFuture<'static, Result<T>>;

/// The output of the command that serves a request.
pub(crate) type Output<R> = <<R as TxnRequest>::Command as TxnCommand>::Output;

/// A request that the scheduler serves.
pub(crate) trait TxnRequest {
    type Command: TxnCommand;

    /// Sets the context of the request, and converts it.
    fn into_command(self, ctx: Context) -> Result<Self::Command>;
}

macro_rules! txn_requests {
    ($($request:ident => $command:ident,)*) => {$(
        impl TxnRequest for kvrpcpb::$request {
            type Command = storage::$command;

            fn into_command(mut self, ctx: Context) -> Result<Self::Command> {
                self.set_context(ctx);
                self.try_into()
            }
        }
    )*};
}

txn_requests! {
    BatchRollbackRequest => BatchRollback,
    CheckSecondaryLocksRequest => CheckSecondaryLocks,
    CheckTxnStatusRequest => CheckTxnStatus,
    CleanupRequest => Cleanup,
    CommitRequest => Commit,
    FlashbackToVersionRequest => Flashback,
    FlushRequest => Flush,
    PessimisticLockRequest => AcquirePessimisticLock,
    PessimisticRollbackRequest => PessimisticRollback,
    PrepareFlashbackToVersionRequest => PrepareFlashback,
    PrewriteRequest => Prewrite,
    ResolveLockRequest => ResolveLock,
    TxnHeartBeatRequest => TxnHeartBeat,
}

/// The calls of a storage, for tests that need no tracker, column family or TTL.
pub(crate) trait Client {
    /// Submits a request to the scheduler. Panics if it is malformed.
    fn send<R: TxnRequest>(&self, ctx: Context, request: R) -> Response<Output<R>>;

    fn get_at(&self, ctx: Context, key: &[u8], ts: u64) -> Response<Option<ValueEntry>>;

    /// Lists all locks whose transactions began at or before `max_ts`.
    fn locks_up_to(&self, ctx: Context, max_ts: u64) -> Response<Vec<LockInfo>>;

    fn put_raw(&self, ctx: Context, key: &[u8], value: &[u8]) -> Response<()>;

    fn get_raw(&self, ctx: Context, key: &[u8]) -> Response<Option<Vec<u8>>>;

    /// Reads the first `limit` raw pairs.
    fn scan_raw(&self, ctx: Context, limit: usize) -> Response<Vec<RawKvPair>>;
}

impl<E: Engine, L: LockManager, F: KvFormat> Client for Storage<E, L, F> {
    fn send<R: TxnRequest>(&self, ctx: Context, request: R) -> Response<Output<R>> {
        let command = request.into_command(ctx).unwrap();
        self.sched_txn_command(command, tracker()).boxed()
    }

    fn get_at(&self, ctx: Context, key: &[u8], ts: u64) -> Response<Option<ValueEntry>> {
        let command = GetCommand::new(ctx, Key::from_raw(key), ts.into(), tracker());
        self.get(command).boxed()
    }

    fn locks_up_to(&self, ctx: Context, max_ts: u64) -> Response<Vec<LockInfo>> {
        let scan = self.scan_lock(ctx, max_ts.into(), None, None, 0, tracker());
        scan.boxed()
    }

    fn put_raw(&self, ctx: Context, key: &[u8], value: &[u8]) -> Response<()> {
        let pair = (key.to_vec(), value.to_vec());
        self.raw_put(ctx, String::new(), pair, 0, tracker()).boxed()
    }

    fn get_raw(&self, ctx: Context, key: &[u8]) -> Response<Option<Vec<u8>>> {
        let command = RawGetCommand::new(ctx, key.to_vec(), tracker());
        self.raw_get(command).boxed()
    }

    fn scan_raw(&self, ctx: Context, limit: usize) -> Response<Vec<RawKvPair>> {
        let scan = RawScanRequest {
            limit,
            ..RawScanRequest::default()
        };
        self.raw_scan(ctx, String::new(), scan, tracker()).boxed()
    }
}
