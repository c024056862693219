//! Plans PD's own writes to the etcd store. They have no client that waits for a response, so only
//! their changes are returned. They may use the store's reserve, which clients cannot fill. No IO.

use kvproto::etcdserverpb::RequestOp;
use pd_etcd::{EtcdResult, EtcdState, requests};

use crate::change::Change;

/// Plans writing a key without a lease.
pub fn plan_put(
    etcd: &EtcdState,
    key: impl Into<Vec<u8>>,
    value: impl Into<Vec<u8>>,
) -> EtcdResult<Vec<Change>> {
    let put = requests::put_op(requests::put(key, value));
    plan_txn(etcd, vec![put])
}

/// Plans deleting a key, if it exists.
pub fn plan_delete(etcd: &EtcdState, key: impl Into<Vec<u8>>) -> EtcdResult<Vec<Change>> {
    let (changes, _) = etcd.plan_delete_range(&requests::delete(key))?;
    Ok(changes.into_iter().map(Change::Etcd).collect())
}

/// Plans `operations` as one transaction.
pub fn plan_txn(etcd: &EtcdState, operations: Vec<RequestOp>) -> EtcdResult<Vec<Change>> {
    let changes = etcd.plan_txn_with_reserve(&requests::txn(operations))?;
    Ok(changes.into_iter().map(Change::Etcd).collect())
}
