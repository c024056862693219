//! Reads and writes JSON documents in the etcd store.
//!
//! Any etcd client can write these keys too. A value that does not parse is an error, and never an
//! absent document: the defaults could undo what the operator has configured, such as five replicas
//! or an eviction.

use kvproto_messages::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use kvproto_messages::mvccpb::KeyValue;
use pd_core::change::Change;
use pd_etcd::EtcdState;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::error::{CorruptDocument, Error, Result};

fn parse<T: DeserializeOwned>(entry: &KeyValue) -> Result<T> {
    serde_json::from_slice(entry.get_value()).map_err(|error| {
        Error::Corrupt(CorruptDocument {
            key: String::from_utf8_lossy(entry.get_key()).into_owned(),
            reason: error.to_string(),
        })
    })
}

/// Returns the document under `key`, or `None` if the key does not exist.
pub fn read<T: DeserializeOwned>(etcd: &EtcdState, key: &[u8]) -> Result<Option<T>> {
    etcd.get(key).as_ref().map(parse).transpose()
}

/// Returns the documents under `prefix`, which ends in a slash, each with the rest of its key.
pub(crate) fn read_prefix<T: DeserializeOwned>(
    etcd: &EtcdState,
    prefix: &str,
) -> Result<Vec<(String, T)>> {
    let response = etcd.range(&prefix_range(prefix))?;

    let mut documents = Vec::new();
    for entry in response.get_kvs() {
        // PD names every document in UTF-8, so any other key is not one of them.
        if let Ok(name) = std::str::from_utf8(&entry.get_key()[prefix.len()..]) {
            documents.push((name.to_owned(), parse(entry)?));
        }
    }
    Ok(documents)
}

fn prefix_range(prefix: &str) -> RangeRequest {
    // '0' follows '/'.
    let end = prefix.trim_end_matches('/').to_owned() + "0";

    let mut request = RangeRequest::default();
    request.set_key(prefix.as_bytes().to_vec());
    request.set_range_end(end.into_bytes());
    request
}

/// Changes whenever a document under a prefix does: a put raises the revision, and a delete lowers
/// the count.
#[derive(Default, PartialEq)]
pub(crate) struct PrefixVersion {
    count: usize,
    last_revision: i64,
}

impl PrefixVersion {
    pub(crate) fn of(etcd: &EtcdState, prefix: &str) -> Result<PrefixVersion> {
        let mut request = prefix_range(prefix);
        request.set_keys_only(true);
        let response = etcd.range(&request)?;

        let revisions = response.get_kvs().iter().map(KeyValue::get_mod_revision);
        Ok(PrefixVersion {
            count: response.get_kvs().len(),
            last_revision: revisions.max().unwrap_or_default(),
        })
    }
}

pub(crate) fn put(key: Vec<u8>, document: &Value) -> PutRequest {
    let mut request = PutRequest::default();
    request.set_key(key);
    request.set_value(document.to_string().into_bytes());
    request
}

/// Wraps a put for a transaction.
pub fn put_op(put: PutRequest) -> RequestOp {
    let mut operation = RequestOp::default();
    operation.set_request_put(put);
    operation
}

pub(crate) fn delete_op(key: Vec<u8>) -> RequestOp {
    let mut delete = DeleteRangeRequest::default();
    delete.set_key(key);

    let mut operation = RequestOp::default();
    operation.set_request_delete_range(delete);
    operation
}

/// Plans storing one document.
pub fn plan_put(etcd: &EtcdState, key: Vec<u8>, document: &Value) -> Result<Vec<Change>> {
    let (changes, _) = etcd.plan_put(&put(key, document))?;
    Ok(changes.into_iter().map(Change::Etcd).collect())
}

/// Plans `operations` as one transaction.
pub fn plan_transaction(etcd: &EtcdState, operations: Vec<RequestOp>) -> Result<Vec<Change>> {
    let mut request = TxnRequest::default();
    request.set_success(operations.into());

    let (changes, _) = etcd.plan_txn(&request)?;
    Ok(changes.into_iter().map(Change::Etcd).collect())
}
