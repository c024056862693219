//! How the storage of a store runs each kind of request that the hand-written client sends.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kvproto::kvrpcpb::{self, Context, GetRequest, RawGetRequest, RawPutRequest};
use storage::{Error, GetCommand, RawGetCommand, TxnCommand};
use tracker::TrackerHandle;
use txn_types::Key;

use crate::cluster::StoreStorage;

type ResponseFuture<T> = BoxFuture<'static, Result<T, Error>>;

/// A request whose response is a `T`.
pub(crate) trait Request<T>: Send {
    /// Starts the request. `ctx` names the region and the peer.
    fn start(self, store: &StoreStorage, ctx: Context) -> ResponseFuture<T>;
}

/// A closure stands for any other call of the storage or of its engine.
impl<T, F> Request<T> for F
where
    F: FnOnce(&StoreStorage, Context) -> ResponseFuture<T> + Send,
{
    fn start(self, store: &StoreStorage, ctx: Context) -> ResponseFuture<T> {
        self(store, ctx)
    }
}

impl Request<Option<Vec<u8>>> for GetRequest {
    fn start(self, store: &StoreStorage, ctx: Context) -> ResponseFuture<Option<Vec<u8>>> {
        let key = Key::from_raw(&self.key);
        let get = GetCommand::new(ctx, key, self.version.into(), TrackerHandle::default());

        let found = store.get(get);
        async { Ok(found.await?.map(|entry| entry.value)) }.boxed()
    }
}

impl Request<Option<Vec<u8>>> for RawGetRequest {
    fn start(self, store: &StoreStorage, ctx: Context) -> ResponseFuture<Option<Vec<u8>>> {
        let get = RawGetCommand::new(ctx, self.key, TrackerHandle::default());
        store.raw_get(get).boxed()
    }
}

impl Request<()> for RawPutRequest {
    fn start(self, store: &StoreStorage, ctx: Context) -> ResponseFuture<()> {
        let pair = (self.key, self.value);
        let tracker = TrackerHandle::default();
        store.raw_put(ctx, self.cf, pair, self.ttl, tracker).boxed()
    }
}

macro_rules! txn_commands {
    ($($request:ident => $command:ident,)*) => {$(
        impl Request<<storage::$command as TxnCommand>::Output> for kvrpcpb::$request {
            fn start(
                mut self,
                store: &StoreStorage,
                mut ctx: Context,
            ) -> ResponseFuture<<storage::$command as TxnCommand>::Output> {
                // The transport knows the route, but only the caller knows whether it retries.
                ctx.set_is_retry_request(self.get_context().is_retry_request);
                self.set_context(ctx);

                let command = storage::$command::try_from(self).unwrap();
                store.sched_txn_command(command, TrackerHandle::default()).boxed()
            }
        }
    )*};
}

txn_commands! {
    PrewriteRequest => Prewrite,
    CommitRequest => Commit,
    BatchRollbackRequest => BatchRollback,
    PessimisticLockRequest => AcquirePessimisticLock,
    PessimisticRollbackRequest => PessimisticRollback,
    TxnHeartBeatRequest => TxnHeartBeat,
    PrepareFlashbackToVersionRequest => PrepareFlashback,
    FlashbackToVersionRequest => Flashback,
}
