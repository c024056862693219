//! `POST /v1/txn`: comparisons, and then one of two lists of operations.
//!
//! Snapshot isolation alone would allow write skew: two transactions could each compare the key
//! that the other writes. So a transaction that writes commits only if all that it has compared or
//! read is unchanged at its commit timestamp ([`client::ReadSet`]). The whole request
//! takes effect there. One without writes takes effect at its snapshot.

mod request;
mod turns;
mod view;

use access::Role;
use axum::response::Response;
use client::Transaction;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) use self::request::TxnRequest;
use self::request::{Comparison, Operation};
pub(crate) use self::turns::KeyTurns;
use self::view::{OperationResult, UNCOMMITTED, View, check_read_size};
use crate::call::Call;
use crate::error::Result;
use crate::memory::Charge;
use crate::records::transact_once;
use crate::wire::{self, Timestamp};

/// The outcome of a transaction.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct TxnResponse {
    /// Whether all comparisons have held, so that `success` has run.
    succeeded: bool,
    /// The timestamp of the commit, or of the snapshot if nothing was written.
    timestamp: Timestamp,
    /// One entry for each operation that has run. It is null for a put, a delete, and a get of an
    /// absent key.
    results: Vec<Option<OperationResult>>,
    /// Its memory, which must not be refused after the commit. A recorded response has none yet.
    #[serde(skip)]
    charge: Option<Charge>,
}

pub(crate) async fn txn(mut call: Call) -> Result<Response> {
    let request: TxnRequest = wire::parse_json(&call.body)?;
    request.validate()?;

    // The role does not depend on the comparisons, or a rejection would reveal their outcome.
    let role = match request.operations().any(Operation::is_write) {
        true => Role::Write,
        false => Role::Read,
    };
    call.authorizer.check_keys(role, &request.keys())?;
    call.authorizer.check_ranges(role, &request.ranges()?)?;

    let _turn = match request.contended_key() {
        Some(key) => call.keyspace.turns.take(key).await,
        None => None,
    };

    let attempt = async |transaction: &mut Transaction| run(&request, &call, transaction).await;

    // A proxy may add an idempotency key to every request. One that cannot write needs none.
    let no_path_key = &[];
    let (mut response, commit_ts) = match role {
        Role::Write => transact_once(&call, no_path_key, attempt).await?,
        _ => call.gateway().transact(attempt).await?,
    };

    if response.timestamp == UNCOMMITTED {
        let commit_ts = Timestamp(commit_ts.expect("the transaction has written a key"));
        response.timestamp = commit_ts;

        let results = response.results.iter_mut().flatten();
        let items = results.flat_map(OperationResult::items_mut);
        for item in items.filter(|item| item.version == UNCOMMITTED) {
            item.version = commit_ts;
        }
    }

    let charge = match response.charge.take() {
        Some(charge) => charge,
        None => call.memory.charge_json(&response)?,
    };
    Ok(wire::response(wire::JSON, charge.into_json_body(&response)))
}

/// Makes one attempt, up to its commit.
async fn run(
    request: &TxnRequest,
    call: &Call,
    transaction: &mut Transaction,
) -> Result<TxnResponse> {
    let mut view = View::new(call, transaction);
    view.load(request.compared_keys().collect()).await?;

    let holds = |comparison: &Comparison| comparison.holds(view.get(&comparison.key.0));
    let succeeded = request.compare.iter().all(holds);
    let operations = match succeeded {
        true => &request.success,
        false => &request.failure,
    };

    let read_keys = Vec::from_iter(operations.iter().filter_map(Operation::read_key));
    view.load(read_keys).await?;

    let mut results = Vec::new();
    let mut result_bytes = 0;
    for operation in operations {
        let result = view.apply(operation).await?;

        result_bytes += result.as_ref().map_or(0, OperationResult::bytes);
        check_read_size(result_bytes)?;
        results.push(result);
    }

    let mut response = TxnResponse {
        succeeded,
        timestamp: view.finish().await?,
        results,
        charge: None,
    };

    // The body will not be longer: no commit timestamp has more digits than `UNCOMMITTED`.
    response.charge = Some(call.memory.charge_json(&response)?);
    Ok(response)
}
