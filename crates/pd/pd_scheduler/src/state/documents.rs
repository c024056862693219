//! Reads and writes JSON documents in the etcd store.
//!
//! Any etcd client can write these keys too. A value that does not parse is an error, and never an
//! absent document: the defaults could undo what the operator has configured, such as five replicas
//! or an eviction.

use kvproto_messages::etcdserverpb::{PutRequest, RequestOp};
use kvproto_messages::mvccpb::KeyValue;
use pd_core::change::Change;
use pd_core::etcd_writes;
use pd_etcd::{EtcdState, requests};
use serde::Serialize;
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
    let response = etcd.range(&requests::below(prefix))?;

    let mut documents = Vec::new();
    for entry in response.get_kvs() {
        // PD names every document in UTF-8, so any other key is not one of them.
        if let Ok(name) = std::str::from_utf8(&entry.get_key()[prefix.len()..]) {
            documents.push((name.to_owned(), parse(entry)?));
        }
    }
    Ok(documents)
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
        let mut request = requests::below(prefix);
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
    requests::put(key, document.to_string())
}

pub(crate) fn put_op(key: Vec<u8>, document: &impl Serialize) -> RequestOp {
    let value = serde_json::to_vec(document).expect("the maps of a document have string keys");
    requests::put_op(requests::put(key, value))
}

pub(crate) fn delete_op(key: Vec<u8>) -> RequestOp {
    requests::delete_op(requests::delete(key))
}

/// Plans storing one document.
pub fn plan_put(etcd: &EtcdState, key: Vec<u8>, document: &Value) -> Result<Vec<Change>> {
    Ok(etcd_writes::plan_put(etcd, key, document.to_string())?)
}

/// Plans `operations` as one transaction.
pub(crate) fn plan_transaction(
    etcd: &EtcdState,
    operations: Vec<RequestOp>,
) -> Result<Vec<Change>> {
    Ok(etcd_writes::plan_txn(etcd, operations)?)
}
