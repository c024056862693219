//! Gives all requests of a caller with the same `Idempotency-Key` the outcome of the first.
//!
//! The transaction of a request reads the key's record, and writes it together with the caller's
//! keys. So of two concurrent requests only one commits, and the other one then finds its outcome.
//!
//! An error that depends on the data is recorded too. Otherwise a repeat could fail, say with 412,
//! and the first request could still take effect afterwards.
//!
//! | part | has |
//! |---|---|
//! | key | the reserved prefix, `o`, a digest of the caller's names and the idempotency key |
//! | value | a digest of the request, and the outcome as JSON |
//!
//! The outcome cannot contain its commit timestamp. That is the version of the record.

use axum::http::header;
use client::Transaction;
use serde::Serialize;
use serde::de::DeserializeOwned;
use txn_types::{TimeStamp, reserved};

use super::{digest_of, expire_after, put_record};
use crate::call::Call;
use crate::error::{ApiError, Code, Result, invalid};
use crate::limits::RECORDED_RESPONSE_BYTES_MAX;
use crate::{metrics, wire};

pub(crate) const IDEMPOTENCY_KEY: &str = "Idempotency-Key";

const TAG: &[u8] = b"o";

/// The errors that another attempt might not meet, although the cluster has served this one.
const RECORDED_ERRORS: [Code; 5] = [
    Code::PreconditionFailed,
    Code::NotANumber,
    Code::Overflow,
    Code::RangeTooLarge,
    Code::TooLarge,
];

/// The outcome of a request: that of this attempt, or that of an earlier one with its version.
enum Found<T> {
    New(Result<T>),
    Recorded(Result<T>, TimeStamp),
}

struct Record<'a> {
    call: &'a Call,
    key: Vec<u8>,
    request_digest: [u8; 32],
}

/// Runs `body` in a transaction, unless the request is a repeat. Returns its output and its commit
/// timestamp. `path_key` is the key in the request's path, if it has one.
pub(crate) async fn transact_once<T>(
    call: &Call,
    path_key: &[u8],
    body: impl AsyncFnOnce(&mut Transaction) -> Result<T> + Clone,
) -> Result<(T, Option<TimeStamp>)>
where
    T: Serialize + DeserializeOwned,
{
    let Some(record) = Record::of(call, path_key)? else {
        return call.gateway().transact(body).await;
    };

    let attempt = async |transaction: &mut Transaction| {
        if let Some(found) = record.read(transaction).await? {
            return Ok(found);
        }

        let output = body(transaction).await?;
        record.write(transaction, Ok(output)).await
    };

    // The failed transaction may have buffered writes, so the error needs one of its own.
    let (found, commit_ts) = match call.gateway().transact(attempt).await {
        Err(error) if RECORDED_ERRORS.contains(&error.code) => record.commit_error(error).await?,
        other => other?,
    };

    match found {
        Found::New(outcome) => Ok((outcome?, commit_ts)),
        Found::Recorded(outcome, version) => {
            metrics::REPEATED_REQUESTS.inc();
            Ok((outcome?, Some(version)))
        }
    }
}

fn record_key(caller: &[String], idempotency_key: &[u8]) -> Vec<u8> {
    let names = caller.iter().map(String::as_bytes);
    let digest = digest_of(names.chain([idempotency_key]));

    [reserved::PREFIX, TAG, &digest].concat()
}

/// Covers all that decides what a write does. Its keyspace has records of its own.
fn request_digest(call: &Call, path_key: &[u8]) -> [u8; 32] {
    let operation = call.authorizer.operation().name().as_bytes();
    let ttl = call.query.get("ttl").unwrap_or_default();
    let mut parts = vec![operation, path_key, ttl, &call.body];

    for name in [&header::IF_MATCH, &header::IF_NONE_MATCH] {
        for value in call.headers.get_all(name) {
            parts.extend([name.as_str().as_bytes(), value.as_bytes()]);
        }
    }
    digest_of(parts)
}

impl<'a> Record<'a> {
    /// Returns `None` for a request without an idempotency key.
    fn of(call: &'a Call, path_key: &[u8]) -> Result<Option<Record<'a>>> {
        let values = Vec::from_iter(call.headers.get_all(IDEMPOTENCY_KEY));

        match values[..] {
            [] => Ok(None),
            [value] if !value.is_empty() => Ok(Some(Record {
                call,
                key: record_key(call.authorizer.caller_names(), value.as_bytes()),
                request_digest: request_digest(call, path_key),
            })),
            _ => Err(invalid(format!("{IDEMPOTENCY_KEY} is empty or repeated"))),
        }
    }

    async fn read<T: DeserializeOwned>(
        &self,
        transaction: &Transaction,
    ) -> Result<Option<Found<T>>> {
        let ts = transaction.start_timestamp();
        let Some(stored) = self.call.gateway().get(&self.key, ts).await? else {
            return Ok(None);
        };

        let Some(json) = stored.value.strip_prefix(&self.request_digest) else {
            return Err(Code::IdempotencyKeyReused.because(format!(
                "this {IDEMPOTENCY_KEY} was sent with another request; use a new one for each write"
            )));
        };

        let outcome = serde_json::from_slice(json).map_err(|error| {
            Code::Internal.because(format!("the first response is unreadable: {error}"))
        })?;
        Ok(Some(Found::Recorded(outcome, wire::version_of(&stored)?)))
    }

    async fn write<T: Serialize>(
        &self,
        transaction: &mut Transaction,
        outcome: Result<T>,
    ) -> Result<Found<T>> {
        let mut value = self.request_digest.to_vec();
        wire::write_json(&mut value, &outcome);

        if value.len() > RECORDED_RESPONSE_BYTES_MAX {
            return Err(Code::TooLarge.because(format!(
                "with an {IDEMPOTENCY_KEY}, a response may have {RECORDED_RESPONSE_BYTES_MAX} bytes"
            )));
        }

        let ttl = self.call.keyspace.records.idempotency_ttl;
        expire_after(self.call, transaction, &self.key, ttl).await?;
        put_record(self.call, transaction, self.key.clone(), value).await?;

        Ok(Found::New(outcome))
    }

    async fn commit_error<T>(&self, error: ApiError) -> Result<(Found<T>, Option<TimeStamp>)>
    where
        T: Serialize + DeserializeOwned,
    {
        let attempt = async |transaction: &mut Transaction| match self.read(transaction).await? {
            Some(found) => Ok(found),
            None => self.write(transaction, Err(error)).await,
        };

        self.call.gateway().transact(attempt).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// During an upgrade, the servers of two releases must find each other's records.
    #[test]
    fn record_has_its_format() {
        let key = record_key(&["app".to_owned()], b"order-7");
        let suffix = key.strip_prefix(reserved::PREFIX).unwrap();
        assert!(suffix.starts_with(b"o\x1e\xe7\x11\xf5\xb7\x70\x36\x4b"));

        let failure: Result<()> = Err(Code::Overflow.because("too much"));
        let json = r#"{"Err":{"code":"overflow","message":"too much"}}"#;
        assert_eq!(serde_json::to_string(&failure).unwrap(), json);
    }
}
