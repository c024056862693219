//! `GET`, `PUT` and `DELETE /v1/kv/{key}`.

use std::time::Duration;

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::Response;
use client::Transaction;
use schemars::JsonSchema;
use serde::Serialize;
use txn_types::{KeyRange, TimeStamp};

use crate::call::Call;
use crate::error::{ApiError, Code, Result, invalid};
use crate::precondition::{Preconditions, Verdict, entity_tag};
use crate::records::{IDEMPOTENCY_KEY, Ttl, expire_after, transact_once};
use crate::wire::{self, Timestamp, version_of};

/// The type of every value. A browser renders none of them, whatever they contain.
pub(crate) const OCTET_STREAM: &str = "application/octet-stream";

/// A write that has taken effect.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Commit {
    /// The timestamp of the commit. After a put it is the version of the key.
    timestamp: Timestamp,
}

#[derive(Clone, Copy)]
enum Change<'a> {
    Put {
        value: &'a [u8],
        ttl: Option<Duration>,
    },
    Delete,
}

/// Checks the key and the caller's role, and returns the preconditions.
fn admit(call: &mut Call, key: &[u8]) -> Result<Preconditions> {
    if key.is_empty() {
        return Err(invalid("the key is empty; GET /v1/kv lists keys"));
    }

    call.authorizer.check_key(key)?;
    Preconditions::of(&call.headers)
}

fn precondition_failed(version: Option<TimeStamp>) -> ApiError {
    Code::PreconditionFailed.because(match version {
        Some(version) => format!("the key has the version {}", version.into_inner()),
        None => "the key has no value".to_owned(),
    })
}

pub(crate) async fn get(mut call: Call, key: Vec<u8>) -> Result<Response> {
    let preconditions = admit(&mut call, &key)?;
    let ts = call.read_timestamp().await?;

    let stored = call.gateway().get(&key, ts).await?;
    if call.query.get("at").is_some() {
        let range = KeyRange::new(&key, &[&key[..], &[0]].concat());
        call.require_no_gap_since(&range, ts).await?;
    }

    let stored = stored.ok_or_else(|| Code::KeyNotFound.because("the key has no value"))?;
    let version = version_of(&stored)?;

    let mut response = match preconditions.judge(Some(version)) {
        Verdict::Holds => wire::response(OCTET_STREAM, call.memory.body(stored.value)?),
        Verdict::IfMatchFails => return Err(precondition_failed(Some(version))),
        Verdict::IfNoneMatchFails => {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            response
        }
    };

    let headers = response.headers_mut();
    headers.insert(header::ETAG, entity_tag(version));
    Ok(response)
}

pub(crate) async fn put(mut call: Call, key: Vec<u8>) -> Result<Response> {
    let preconditions = admit(&mut call, &key)?;
    let change = Change::Put {
        value: &call.body,
        ttl: call.query.text("ttl")?.map(Ttl::parse).transpose()?,
    };
    let version = write(&call, &preconditions, &key, change).await?;

    let mut response = committed(version);
    let headers = response.headers_mut();
    headers.insert(header::ETAG, entity_tag(version));
    Ok(response)
}

pub(crate) async fn delete(mut call: Call, key: Vec<u8>) -> Result<Response> {
    let preconditions = admit(&mut call, &key)?;
    let commit_ts = write(&call, &preconditions, &key, Change::Delete).await?;

    Ok(committed(commit_ts))
}

fn committed(commit_ts: TimeStamp) -> Response {
    wire::json_response(&Commit {
        timestamp: Timestamp(commit_ts),
    })
}

/// Returns the commit timestamp.
async fn write(
    call: &Call,
    preconditions: &Preconditions,
    key: &[u8],
    change: Change<'_>,
) -> Result<TimeStamp> {
    let committer = &call.keyspace.group_committer;
    let caller = call.authorizer.caller_names();
    let is_plain = preconditions.is_empty() && !call.headers.contains_key(IDEMPOTENCY_KEY);

    match change {
        Change::Put { value, ttl: None } if is_plain => {
            Ok(committer.write(caller, key, Some(value)).await?)
        }
        Change::Delete if is_plain => Ok(committer.write(caller, key, None).await?),
        _ => Box::pin(write_alone(call, preconditions, key, change)).await,
    }
}

/// Judges the preconditions at the transaction's snapshot. A later write of the key is a conflict,
/// after which they are judged again.
async fn write_alone(
    call: &Call,
    preconditions: &Preconditions,
    key: &[u8],
    change: Change<'_>,
) -> Result<TimeStamp> {
    let attempt = async |transaction: &mut Transaction| {
        if !preconditions.is_empty() {
            let ts = transaction.start_timestamp();
            let stored = call.gateway().get(key, ts).await?;
            let version = stored.as_ref().map(version_of).transpose()?;

            if preconditions.judge(version) != Verdict::Holds {
                return Err(precondition_failed(version));
            }
        }

        let Change::Put { value, ttl } = change else {
            return Ok(transaction.delete(key).await?);
        };

        if let Some(ttl) = ttl {
            expire_after(call, transaction, key, ttl).await?;
        }
        Ok(transaction.put(key, value).await?)
    };

    // Behind a proxy that adds idempotency keys, the puts of one key would keep conflicting.
    let _turn = call.keyspace.turns.take(key).await;

    let ((), commit_ts) = transact_once(call, key, attempt).await?;
    Ok(commit_ts.expect("the transaction has written a key"))
}
