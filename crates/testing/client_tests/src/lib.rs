//! Crate root: connects the client's requests to the handlers of a store, without gRPC.
#![doc = include_str!("../README.md")]

use api_version::KvFormat;
use client::internal::{Request, Response};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use kv::Engine;
use lock_manager::LockManager;
use protobuf::Message;
use service::internal as handlers;
use storage::Storage;
use tracker::TrackerHandle;

/// Encodes and decodes a message. A scan's handler leaves its rows in their wire encoding.
fn through_wire<M: Message>(message: M) -> M {
    let bytes = message.write_to_bytes().expect("a response encodes");
    M::parse_from_bytes(&bytes).expect("a response decodes")
}

/// Starts a request on `storage`, and returns the future of its response.
pub fn serve<E: Engine, L: LockManager, F: KvFormat>(
    storage: &Storage<E, L, F>,
    request: Request,
) -> BoxFuture<'static, Response> {
    macro_rules! dispatch {
        ($request:ident on $storage:ident: $($variant:ident => $handler:ident,)*) => {
            match $request {
                $(Request::$variant(request) => {
                    let response = handlers::$handler($storage, request, TrackerHandle::default());
                    response.map(through_wire).map(Response::$variant).boxed()
                })*
            }
        };
    }

    dispatch! {
        request on storage:
        Get => get,
        BatchGet => batch_get,
        Scan => scan,
        Prewrite => prewrite,
        Commit => commit,
        BatchRollback => batch_rollback,
        PessimisticLock => pessimistic_lock,
        PessimisticRollback => pessimistic_rollback,
        TxnHeartBeat => txn_heart_beat,
        CheckTxnStatus => check_txn_status,
        CheckSecondaryLocks => check_secondary_locks,
        ResolveLock => resolve_lock,
        ScanLock => scan_lock,
        RawGet => raw_get,
        RawBatchGet => raw_batch_get,
        RawPut => raw_put,
        RawBatchPut => raw_batch_put,
        RawBatchDelete => raw_batch_delete,
        RawDeleteRange => raw_delete_range,
        RawScan => raw_scan,
        RawGetKeyTtl => raw_get_key_ttl,
        RawCompareAndSwap => raw_compare_and_swap,
        RawChecksum => raw_checksum,
    }
}
