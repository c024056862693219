//! JSON documents in the etcd store, in which the HTTP API keeps its settings. Clients can write
//! those keys too; a value that does not parse is ignored.

use kvproto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use pd_core::change::Change;
use pd_core::state::PdState;
use pd_etcd::{EtcdChange, EtcdResult, EtcdState};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Http, HttpResult};

pub(super) fn read<T: DeserializeOwned>(etcd: &EtcdState, key: &[u8]) -> Option<T> {
    serde_json::from_slice(etcd.get(key)?.get_value()).ok()
}

fn range_below(topic: &str) -> RangeRequest {
    let mut request = RangeRequest::default();
    request.set_key(topic.as_bytes().to_vec());
    // '0' follows '/'.
    let end = topic.trim_end_matches('/').to_owned() + "0";
    request.set_range_end(end.into_bytes());
    request
}

/// Returns the number of documents below `topic` and their last revision, one of which changes with
/// any of them.
pub(super) fn stamp(etcd: &EtcdState, topic: &str) -> EtcdResult<(usize, i64)> {
    let mut request = range_below(topic);
    request.set_keys_only(true);
    let found = etcd.range(&request)?;
    let revisions = found.get_kvs().iter().map(|it| it.get_mod_revision());
    Ok((found.get_kvs().len(), revisions.max().unwrap_or_default()))
}

/// Everything below `topic`, which ends in a slash, without it.
pub(super) fn below<T: DeserializeOwned>(
    etcd: &EtcdState,
    topic: &str,
) -> EtcdResult<Vec<(String, T)>> {
    let mut found = etcd.range(&range_below(topic))?;
    let found = found.take_kvs().into_iter().filter_map(|kv| {
        let name = std::str::from_utf8(kv.get_key().get(topic.len()..)?).ok()?;
        let document = serde_json::from_slice(kv.get_value()).ok()?;
        Some((name.to_owned(), document))
    });
    Ok(found.collect())
}

pub(super) fn put(key: Vec<u8>, document: &Value) -> PutRequest {
    let mut request = PutRequest::default();
    request.set_key(key);
    request.set_value(document.to_string().into_bytes());
    request
}

pub(super) fn put_op(put: PutRequest) -> RequestOp {
    let mut op = RequestOp::default();
    op.set_request_put(put);
    op
}

pub(super) fn delete_op(key: Vec<u8>) -> RequestOp {
    let mut delete = DeleteRangeRequest::default();
    delete.set_key(key);
    let mut op = RequestOp::default();
    op.set_request_delete_range(delete);
    op
}

pub(super) fn transaction(etcd: &EtcdState, ops: Vec<RequestOp>) -> EtcdResult<Vec<EtcdChange>> {
    let mut request = TxnRequest::default();
    request.set_success(ops.into());
    etcd.plan_txn(&request).map(|(changes, _)| changes)
}

pub(super) async fn change(
    http: &Http,
    plan: impl FnOnce(&EtcdState) -> EtcdResult<Vec<EtcdChange>> + Send + 'static,
) -> HttpResult<()> {
    let plan = move |state: &PdState| {
        let changes = plan(state.etcd())?;
        Ok((changes.into_iter().map(Change::Etcd).collect(), ()))
    };
    Ok(http.shared().cluster.mutate(plan).await?)
}
