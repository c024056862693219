//! The etcd requests with which PD reads and writes its own keys. A caller sets any further field,
//! such as a lease, itself.

use kvproto_messages::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

/// Writes a key without a lease.
pub fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> PutRequest {
    let mut request = PutRequest::default();
    request.set_key(key.into());
    request.set_value(value.into());
    request
}

/// Deletes one key.
pub fn delete(key: impl Into<Vec<u8>>) -> DeleteRangeRequest {
    let mut request = DeleteRangeRequest::default();
    request.set_key(key.into());
    request
}

/// Reads a range in [etcd's notation](crate::KeyRange::new).
pub fn range(key: impl Into<Vec<u8>>, range_end: impl Into<Vec<u8>>) -> RangeRequest {
    let mut request = RangeRequest::default();
    request.set_key(key.into());
    request.set_range_end(range_end.into());
    request
}

/// Reads the keys below a path that ends with a slash.
pub fn below(path: &str) -> RangeRequest {
    // '0' follows '/'.
    range(path, format!("{}0", path.trim_end_matches('/')))
}

/// Runs `operations` as one transaction without a condition.
pub fn txn(operations: Vec<RequestOp>) -> TxnRequest {
    let mut request = TxnRequest::default();
    request.set_success(operations.into());
    request
}

/// Wraps a put for a transaction.
pub fn put_op(put: PutRequest) -> RequestOp {
    let mut operation = RequestOp::default();
    operation.set_request_put(put);
    operation
}

/// Wraps a deletion for a transaction.
pub fn delete_op(delete: DeleteRangeRequest) -> RequestOp {
    let mut operation = RequestOp::default();
    operation.set_request_delete_range(delete);
    operation
}

/// Wraps a transaction for an enclosing one.
pub fn txn_op(txn: TxnRequest) -> RequestOp {
    let mut operation = RequestOp::default();
    operation.set_request_txn(txn);
    operation
}
