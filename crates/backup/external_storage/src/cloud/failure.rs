//! Decides whether a failed request is repeated, and words its error.

use std::error::Error as StdError;

use http::StatusCode;
use object_store::client::HttpError;

use super::credentials::CredentialsError;
use super::transport::{CutListing, Rejection};
use crate::Error;
use crate::retry::Failure;

/// The error codes of S3 and STS that are transient although their status is 200, 400 or 409.
const TRANSIENT_CODES: [&str; 17] = [
    "BadDigest",
    "BandwidthLimitExceeded",
    "ConditionalRequestConflict",
    "IncompleteBody",
    "InternalError",
    "OperationAborted",
    "PriorRequestNotComplete",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestThrottledException",
    "RequestTimeout",
    "RequestTimeoutException",
    "SlowDown",
    "ThrottledException",
    "Throttling",
    "ThrottlingException",
    "TooManyRequestsException",
];

type Cause = dyn StdError + 'static;

/// Returns an error and its causes, the outermost first.
fn chain(error: &Cause) -> impl Iterator<Item = &Cause> {
    std::iter::successors(Some(error), |error| (*error).source())
}

/// Returns the first cause of the type `E`.
pub(super) fn find_cause<E: StdError + 'static>(error: &object_store::Error) -> Option<&E> {
    chain(error).find_map(|cause| cause.downcast_ref())
}

/// Joins the messages of an error and of all its causes. Some messages include the next one.
pub(super) fn describe_chain(error: &Cause) -> String {
    let mut text = error.to_string();

    for cause in chain(error).skip(1) {
        let message = cause.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
    }
    text
}

/// Replaces each secret with a question mark.
pub(super) fn redact(text: &str, secrets: &[String]) -> String {
    let mut secrets = Vec::from_iter(secrets.iter().filter(|secret| !secret.is_empty()));

    // One secret may contain another.
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets
        .into_iter()
        .fold(text.to_owned(), |text, secret| text.replace(secret, "?"))
}

fn is_transient(rejection: &Rejection) -> bool {
    match rejection.status {
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => true,
        StatusCode::NOT_IMPLEMENTED | StatusCode::INSUFFICIENT_STORAGE => false,
        status => status.is_server_error() || TRANSIENT_CODES.contains(&rejection.code.as_str()),
    }
}

/// Classifies the error of one attempt. Its message starts with `action`, and has no secret.
pub(super) fn classify(error: &object_store::Error, action: &str, secrets: &[String]) -> Failure {
    let message = |cause: &str| format!("{action}: {}", redact(cause, secrets));

    if let Some(credentials) = find_cause::<CredentialsError>(error) {
        let message = message(&credentials.to_string());

        return match credentials {
            CredentialsError::Missing(_) => Failure::Permanent(Error::PermissionDenied(message)),
            CredentialsError::NotRenewed(_) => Failure::Transient(message),
        };
    }

    if let Some(rejection) = find_cause::<Rejection>(error) {
        let message = message(&rejection.to_string());

        return match rejection.status {
            StatusCode::NOT_FOUND => Failure::Permanent(Error::NotFound(message)),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                Failure::Permanent(Error::PermissionDenied(message))
            }
            _ if is_transient(rejection) => Failure::Transient(message),
            _ => Failure::Permanent(Error::Io(message)),
        };
    }

    if let Some(cut) = find_cause::<CutListing>(error) {
        return Failure::Permanent(Error::Io(message(&cut.to_string())));
    }

    if let Some(network_error) = find_cause::<HttpError>(error) {
        let cause = describe_chain(network_error);

        // OpenSSL's error has no type of its own here.
        return match cause.contains("certificate verify failed") {
            true => Failure::Permanent(Error::Io(message(&cause))),
            false => Failure::Transient(message(&cause)),
        };
    }

    // S3 sends the status 200 before it completes an upload, and a later failure in the body.
    let cause = describe_chain(error);
    let has_code = |code: &&str| cause.contains(&format!("<Code>{code}</Code>"));

    match error {
        object_store::Error::NotFound { .. } => {
            Failure::Permanent(Error::NotFound(message(&cause)))
        }
        _ if TRANSIENT_CODES.iter().any(has_code) => Failure::Transient(message(&cause)),
        _ => Failure::Permanent(Error::Io(message(&cause))),
    }
}

/// Converts the failure of a request that this crate sends itself.
pub(super) fn wrap(cause: impl Into<Box<dyn StdError + Send + Sync>>) -> object_store::Error {
    object_store::Error::Generic {
        store: "HTTP",
        source: cause.into(),
    }
}
