//! The errors of the API: a stable code, its HTTP status, and a message for people.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use client::RejectionKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{metrics, wire};

pub(crate) type Result<T, E = ApiError> = std::result::Result<T, E>;

/// What has gone wrong. Later versions may add codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Code {
    InvalidRequest,
    PermissionDenied,
    ForbiddenOrigin,
    UnknownHost,
    KeyNotFound,
    KeyspaceNotFound,
    UnknownPath,
    MethodNotAllowed,
    RequestTimeout,
    Conflict,
    Compacted,
    Reset,
    Backlog,
    PreconditionFailed,
    TooLarge,
    RangeTooLarge,
    NotANumber,
    Overflow,
    IdempotencyKeyReused,
    TooManyRequests,
    Internal,
    NotImplemented,
    Unavailable,
    OutcomeUnknown,
}

impl Code {
    pub(crate) fn status(self) -> StatusCode {
        match self {
            Code::InvalidRequest => StatusCode::BAD_REQUEST,
            Code::PermissionDenied | Code::ForbiddenOrigin | Code::UnknownHost => {
                StatusCode::FORBIDDEN
            }
            Code::KeyNotFound | Code::KeyspaceNotFound | Code::UnknownPath => StatusCode::NOT_FOUND,
            Code::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Code::RequestTimeout => StatusCode::REQUEST_TIMEOUT,
            Code::Conflict => StatusCode::CONFLICT,
            Code::Compacted | Code::Reset | Code::Backlog => StatusCode::GONE,
            Code::PreconditionFailed => StatusCode::PRECONDITION_FAILED,
            Code::TooLarge | Code::RangeTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Code::NotANumber | Code::Overflow | Code::IdempotencyKeyReused => {
                StatusCode::UNPROCESSABLE_ENTITY
            }
            Code::TooManyRequests => StatusCode::TOO_MANY_REQUESTS,
            Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            Code::NotImplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
        }
    }

    /// Returns the code as a response has it.
    pub(crate) fn name(self) -> String {
        let name = serde_json::json!(self);
        name.as_str().unwrap_or_default().to_owned()
    }

    pub(crate) fn because(self, message: impl Into<String>) -> ApiError {
        ApiError {
            code: self,
            message: message.into(),
        }
    }
}

/// A failed request. It has changed nothing, unless its code is `outcome_unknown`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Error")]
pub(crate) struct ApiError {
    pub(crate) code: Code,
    /// For people. It may change in any release.
    pub(crate) message: String,
}

pub(crate) fn invalid(message: impl Into<String>) -> ApiError {
    Code::InvalidRequest.because(message)
}

impl ApiError {
    /// Records that the error is sent to a caller.
    pub(crate) fn count(&self) {
        let code = self.code.name();
        metrics::ERRORS.with_label_values(&[&code]).inc();
    }

    pub(crate) fn into_response(self) -> Response {
        self.count();

        let mut response = wire::json_response(&self);
        *response.status_mut() = self.code.status();

        if matches!(self.code, Code::TooManyRequests | Code::Unavailable) {
            let seconds = HeaderValue::from_static("1");
            response.headers_mut().insert(header::RETRY_AFTER, seconds);
        }
        response
    }
}

impl From<client::Error> for ApiError {
    fn from(error: client::Error) -> ApiError {
        use client::Error;

        let code = match &error {
            Error::Invalid(_) => Code::InvalidRequest,
            Error::Conflict { .. }
            | Error::Deadlock { .. }
            | Error::LockLost
            | Error::Locked { .. } => Code::Conflict,
            Error::Unavailable(_) => Code::Unavailable,
            Error::Undetermined(_) => Code::OutcomeUnknown,
            Error::Rejected(rejection) => match rejection.kind() {
                RejectionKind::BelowSafePoint => Code::Compacted,
                // The store counts the encoded key.
                RejectionKind::KeyTooLarge => {
                    return Code::TooLarge.because(
                        "a key is too long: with the default storage.max-key-size it may have \
                         7,279 bytes, or 7,275 in a keyspace",
                    );
                }
                RejectionKind::ReadTooLarge | RejectionKind::TooLarge => Code::TooLarge,
                _ => Code::Internal,
            },
            Error::Compacted { .. } => Code::Compacted,
            Error::Reset { .. } => Code::Reset,
            // The client's advice is about its own options.
            Error::Backlog { .. } => {
                return Code::Backlog.because(
                    "too many changes have piled up: list the keys, and watch after that timestamp",
                );
            }
            _ => Code::Internal,
        };
        code.because(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use client::{Error, Rejection};
    use test_case::test_case;

    use super::*;

    fn rejected(message: &str) -> Error {
        Error::Rejected(Rejection::parse(message))
    }

    #[test_case(Error::Undetermined("no response".to_owned()) => (504, "outcome_unknown".to_owned()))]
    #[test_case(Error::Unavailable("no leader".to_owned()) => (503, "unavailable".to_owned()))]
    #[test_case(Error::LockLost => (409, "conflict".to_owned()))]
    #[test_case(rejected("checksum mismatch") => (500, "internal".to_owned()))]
    #[test_case(rejected("below the safe point") => (410, "compacted".to_owned()))]
    #[test_case(rejected("KeyTooLarge") => (413, "too_large".to_owned()))]
    #[test_case(rejected("max read size exceeded") => (413, "too_large".to_owned()))]
    #[test_case(rejected("raft entry is too large") => (413, "too_large".to_owned()))]
    fn status_and_code(error: Error) -> (u16, String) {
        let code = ApiError::from(error).code;
        (code.status().as_u16(), code.name())
    }
}
