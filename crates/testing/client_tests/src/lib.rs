//! Crate root: connects the client's requests to the handlers of a store, without gRPC.
#![doc = include_str!("../README.md")]

use api_version::KvFormat;
use client::{Request, Response};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use kv::Engine;
use lock_manager::LockManager;
use protobuf::Message;
use service::{pessimistic, raw, txn};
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
        ($request:ident on $storage:ident: $($variant:ident => $handler:path,)*) => {
            match $request {
                $(Request::$variant(request) => {
                    let response = $handler($storage, request, TrackerHandle::default());
                    response.map(through_wire).map(Response::$variant).boxed()
                })*
            }
        };
    }

    dispatch! {
        request on storage:
        Get => txn::future_get,
        BatchGet => txn::future_batch_get,
        Scan => txn::future_scan,
        Prewrite => txn::future_prewrite,
        Commit => txn::future_commit,
        BatchRollback => txn::future_batch_rollback,
        PessimisticLock => pessimistic::future_acquire,
        PessimisticRollback => pessimistic::future_rollback,
        TxnHeartBeat => txn::future_txn_heart_beat,
        CheckTxnStatus => txn::future_check_txn_status,
        CheckSecondaryLocks => txn::future_check_secondary_locks,
        ResolveLock => txn::future_resolve_lock,
        ScanLock => txn::future_scan_lock,
        RawGet => raw::future_get,
        RawBatchGet => raw::future_batch_get,
        RawPut => raw::future_put,
        RawBatchPut => raw::future_batch_put,
        RawBatchDelete => raw::future_batch_delete,
        RawDeleteRange => raw::future_delete_range,
        RawScan => raw::future_scan,
        RawGetKeyTtl => raw::future_get_key_ttl,
        RawCompareAndSwap => raw::future_compare_and_swap,
        RawChecksum => raw::future_checksum,
    }
}
