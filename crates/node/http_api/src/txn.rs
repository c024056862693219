//! `POST /v1/txn`: comparisons, and then one of two lists of operations.
//!
//! Snapshot isolation alone would allow write skew: two transactions could each compare the key
//! that the other writes. So a list that writes also locks every key that was compared or read.
//! Those keys are then unchanged at the commit timestamp, where the whole request takes effect. A
//! list without writes takes effect at its snapshot, and needs no lock.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use access::internal::Role;
use axum::response::Response;
use client::Transaction;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use txn_types::TimeStamp;

use crate::batch_reader::BatchReader;
use crate::call::Call;
use crate::error::{Code, Result, invalid};
use crate::limits::{OPERATIONS_MAX, TXN_READ_BYTES_MAX};
use crate::memory::Reservation;
use crate::wire::{self, Data, Item, Timestamp};

/// The type that the schema needs.
const LIST_LENGTH_MAX: u32 = OPERATIONS_MAX as u32;

/// Comparisons, and the operations for each of their outcomes.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct TxnRequest {
    #[schemars(length(max = "LIST_LENGTH_MAX"))]
    compare: Vec<Comparison>,
    /// Runs in order if all comparisons hold.
    #[schemars(length(max = "LIST_LENGTH_MAX"))]
    success: Vec<Operation>,
    /// Runs in order otherwise.
    #[schemars(length(max = "LIST_LENGTH_MAX"))]
    failure: Vec<Operation>,
}

/// Compares either the version or the value of a key.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Comparison {
    key: Data,
    /// How the stored version or value must relate to the given one. The default is `equal`.
    #[serde(default)]
    is: Relation,
    /// An absent key has the version 0.
    version: Option<Timestamp>,
    /// Values compare byte by byte. No relation holds for an absent key.
    value: Option<Data>,
}

#[derive(Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Relation {
    #[default]
    Equal,
    NotEqual,
    Less,
    Greater,
}

/// A get sees the writes before it in its list.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Operation {
    Get { key: Data },
    Put { key: Data, value: Data },
    Delete { key: Data },
}

/// The outcome of a transaction.
#[derive(Serialize, JsonSchema)]
pub(crate) struct TxnResponse {
    /// Whether all comparisons have held, so that `success` has run.
    succeeded: bool,
    /// The timestamp of the commit, or of the snapshot if nothing was written.
    timestamp: Timestamp,
    /// One entry for each operation that has run. It is null unless a get has found a value.
    results: Vec<Option<Item>>,
}

/// The version of a value that the transaction itself has put, until the commit is known.
const UNCOMMITTED: Timestamp = Timestamp(TimeStamp::max());

impl Comparison {
    /// Returns how the stored version or value relates to the given one.
    fn ordering(&self, stored: Option<&Item>) -> Option<Ordering> {
        if let Some(version) = self.version {
            let stored_version = stored.map_or(TimeStamp::zero(), |item| item.version.0);
            return Some(stored_version.cmp(&version.0));
        }

        Some(stored?.value.0.cmp(&self.value.as_ref()?.0))
    }

    fn holds(&self, stored: Option<&Item>) -> bool {
        let Some(ordering) = self.ordering(stored) else {
            return false;
        };

        match self.is {
            Relation::Equal => ordering == Ordering::Equal,
            Relation::NotEqual => ordering != Ordering::Equal,
            Relation::Less => ordering == Ordering::Less,
            Relation::Greater => ordering == Ordering::Greater,
        }
    }
}

impl Operation {
    fn key(&self) -> &[u8] {
        let (Operation::Get { key } | Operation::Put { key, .. } | Operation::Delete { key }) =
            self;
        &key.0
    }

    fn is_write(&self) -> bool {
        !matches!(self, Operation::Get { .. })
    }
}

impl TxnRequest {
    fn compared_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.compare
            .iter()
            .map(|comparison| comparison.key.0.as_slice())
    }

    fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.success.iter().chain(&self.failure)
    }

    fn keys(&self) -> Vec<&[u8]> {
        let operated = self.operations().map(Operation::key);
        self.compared_keys().chain(operated).collect()
    }

    fn validate(&self) -> Result<()> {
        let lengths = [
            ("compare", self.compare.len()),
            ("success", self.success.len()),
            ("failure", self.failure.len()),
        ];
        for (name, length) in lengths {
            if length > OPERATIONS_MAX {
                let reason = format!("{name} has {length} entries, but may have {OPERATIONS_MAX}");
                return Err(Code::TooLarge.because(reason));
            }
        }

        for (index, comparison) in self.compare.iter().enumerate() {
            if comparison.version.is_some() == comparison.value.is_some() {
                let reason = format!("compare[{index}] needs either a version or a value");
                return Err(invalid(reason));
            }
        }

        match self.keys().iter().any(|key| key.is_empty()) {
            true => Err(invalid("a key is empty")),
            false => Ok(()),
        }
    }
}

pub(crate) async fn txn(mut call: Call) -> Result<Response> {
    let request: TxnRequest = wire::parse_json(&call.body)?;
    request.validate()?;

    // The role does not depend on the comparisons, or a rejection would reveal their outcome. A
    // lock makes other writers conflict, so it needs the role of a writer.
    let role = match request.operations().any(Operation::is_write) {
        true => Role::Write,
        false => Role::Read,
    };
    call.authorizer.check_keys(role, &request.keys())?;

    let attempt = async |transaction: &mut Transaction| run(&request, &call, transaction).await;
    let ((mut response, reservation), commit_ts) = call.gateway().transact(attempt).await?;

    if let Some(commit_ts) = commit_ts.map(Timestamp) {
        response.timestamp = commit_ts;

        let items = response.results.iter_mut().flatten();
        for item in items.filter(|item| item.version == UNCOMMITTED) {
            item.version = commit_ts;
        }
    }

    let body = reservation.into_body(wire::json_body(&response));
    Ok(wire::response(wire::JSON, body))
}

/// Makes one attempt, up to its commit. It also reserves the memory of the response, which must not
/// fail after the commit.
async fn run(
    request: &TxnRequest,
    call: &Call,
    transaction: &mut Transaction,
) -> Result<(TxnResponse, Reservation)> {
    let mut view = View::at(transaction.start_timestamp());
    view.load(call, request.compared_keys().collect()).await?;

    let holds = |comparison: &Comparison| comparison.holds(view.get(&comparison.key.0));
    let succeeded = request.compare.iter().all(holds);
    let operations = match succeeded {
        true => &request.success,
        false => &request.failure,
    };

    let gets = operations.iter().filter(|operation| !operation.is_write());
    let read_keys = Vec::from_iter(gets.map(Operation::key));
    view.load(call, read_keys).await?;

    if operations.iter().any(Operation::is_write) {
        transaction.lock(view.keys()).await?;
    }

    let mut results = Vec::new();
    let mut result_bytes = 0;
    for operation in operations {
        let result = view.apply(operation, transaction).await?;

        result_bytes += result.as_ref().map_or(0, Item::bytes);
        check_read_size(result_bytes)?;
        results.push(result);
    }

    let response = TxnResponse {
        succeeded,
        timestamp: Timestamp(view.ts),
        results,
    };
    Ok((response, call.memory.reserve(result_bytes)?))
}

fn check_read_size(bytes: usize) -> Result<()> {
    if bytes > TXN_READ_BYTES_MAX {
        let reason = format!("a transaction may read {TXN_READ_BYTES_MAX} bytes");
        return Err(Code::TooLarge.because(reason));
    }
    Ok(())
}

/// The keys that a transaction has read, with its own writes on top.
struct View {
    ts: TimeStamp,
    /// `None` for an absent key.
    items: BTreeMap<Vec<u8>, Option<Item>>,
    loaded_bytes: usize,
    reservations: Vec<Reservation>,
}

impl View {
    fn at(ts: TimeStamp) -> View {
        View {
            ts,
            items: BTreeMap::new(),
            loaded_bytes: 0,
            reservations: Vec::new(),
        }
    }

    fn get(&self, key: &[u8]) -> Option<&Item> {
        self.items.get(key)?.as_ref()
    }

    fn keys(&self) -> Vec<Vec<u8>> {
        self.items.keys().cloned().collect()
    }

    /// Reads those of `keys` that it does not have yet.
    async fn load(&mut self, call: &Call, mut keys: Vec<&[u8]>) -> Result<()> {
        keys.retain(|key| !self.items.contains_key(*key));
        keys.sort_unstable();
        keys.dedup();

        let mut reader = BatchReader::new(call.gateway(), &keys, self.ts);
        loop {
            let batch = reader.next_batch().await?;
            if batch.is_empty() {
                return Ok(());
            }

            let mut batch_bytes = 0;
            for (key, item) in batch {
                batch_bytes += item.as_ref().map_or(0, Item::bytes);
                self.items.insert(key.to_vec(), item);
            }

            self.loaded_bytes += batch_bytes;
            check_read_size(self.loaded_bytes)?;
            self.reservations.push(call.memory.reserve(batch_bytes)?);
        }
    }

    /// Returns the result of `operation`. The key of a get must be loaded.
    async fn apply(
        &mut self,
        operation: &Operation,
        transaction: &mut Transaction,
    ) -> Result<Option<Item>> {
        let written = match operation {
            Operation::Get { key } => return Ok(self.get(&key.0).cloned()),
            Operation::Put { key, value } => {
                transaction.put(&key.0, value.0.clone()).await?;
                Some(Item {
                    key: key.clone(),
                    value: value.clone(),
                    version: UNCOMMITTED,
                })
            }
            Operation::Delete { key } => {
                transaction.delete(&key.0).await?;
                None
            }
        };

        self.items.insert(operation.key().to_vec(), written);
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    const PRESENT: bool = true;
    const ABSENT: bool = false;

    #[test_case(r#""version":"7""#, PRESENT => true; "same version")]
    #[test_case(r#""version":"0""#, PRESENT => false; "present key is not version 0")]
    #[test_case(r#""version":"0""#, ABSENT => true; "absent key is version 0")]
    #[test_case(r#""is":"greater","version":"0""#, PRESENT => true; "exists")]
    #[test_case(r#""is":"less","version":"10""#, PRESENT => true; "versions are numbers")]
    #[test_case(r#""is":"less","value":"10""#, PRESENT => false; "values are bytes")]
    #[test_case(r#""is":"not_equal","value":"8""#, PRESENT => true; "other value")]
    #[test_case(r#""is":"not_equal","value":"8""#, ABSENT => false; "absent key has no value")]
    fn comparison(fields: &str, is_present: bool) -> bool {
        let text = format!(r#"{{"key":"k",{fields}}}"#);
        let comparison: Comparison = wire::parse_json(text.as_bytes()).unwrap();

        let item = Item {
            key: Data(b"k".to_vec()),
            value: Data(b"7".to_vec()),
            version: Timestamp(7.into()),
        };
        comparison.holds(is_present.then_some(&item))
    }

    #[test_case(r#"{"sucess":[]}"#, "unknown field `sucess`"; "unknown list")]
    #[test_case(r#"{"success":[{"put":{"key":"k","value":"v","ttl":1}}]}"#, "success[0].put.ttl"; "unknown option")]
    #[test_case(r#"{"compare":[{"key":"k","version":7}]}"#, "compare[0].version"; "number")]
    #[test_case(r#"{"compare":[{"key":"k"}]}"#, "compare[0] needs"; "nothing to compare")]
    #[test_case(r#"{"failure":[{"get":{"key":""}}]}"#, "empty"; "empty key")]
    #[test_case("{}{}", "trailing characters"; "two documents")]
    #[test_case("[]", "JSON object"; "array")]
    fn error_names_the_mistake(body: &str, words: &str) {
        let request = wire::parse_json::<TxnRequest>(body.as_bytes());
        let error = request.and_then(|request| request.validate()).unwrap_err();

        assert_eq!(error.code, Code::InvalidRequest);
        assert!(error.message.contains(words), "{}", error.message);
    }
}
