//! The forms of a rejection that the Java client does not retry.
//!
//! The other clients return a key error to the application at once. `client-java` 3.3 retries it
//! until its backoff has run out, which takes up to 40 s. Its reads and raw writes give up only
//! after the region error `raft_entry_too_large`. Its two-phase commit retries that too, and gives
//! up only after a gRPC status, which the reads retry.

use grpcio::{RpcContext, RpcStatus, RpcStatusCode};
use security::REJECTION_WORDS;

use crate::call::Call;
use crate::errors;
use crate::message::{Failure, Response};

const USER_AGENT: &str = "user-agent";
const JAVA_AGENT_PREFIX: &[u8] = b"grpc-java";

const TWO_PHASE_COMMIT_RPCS: [&str; 3] = ["KvPrewrite", "KvCommit", "KvTxnHeartBeat"];

/// The library that has sent a request, as far as rejections depend on it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientKind {
    Java,
    Other,
}

impl ClientKind {
    pub(crate) fn of(ctx: &RpcContext<'_>) -> ClientKind {
        let mut headers = ctx.request_headers().iter();

        match headers.find(|(name, _)| *name == USER_AGENT) {
            Some((_, agent)) if agent.starts_with(JAVA_AGENT_PREFIX) => ClientKind::Java,
            _ => ClientKind::Other,
        }
    }

    /// Returns the failure with which this client gets the rejection `text`.
    pub(super) fn rejection(self, text: String, region_id: u64) -> Failure {
        match self {
            ClientKind::Java => Failure::Region(Box::new(errors::non_retryable(text, region_id))),
            ClientKind::Other => errors::aborted(text),
        }
    }
}

/// Returns the status that replaces `response`, if that rejects a step of Java's two-phase commit.
pub(crate) fn rejection_status(call: &Call, response: &impl Response) -> Option<RpcStatus> {
    if call.client != ClientKind::Java || !TWO_PHASE_COMMIT_RPCS.contains(&call.rpc().rpc().name) {
        return None;
    }

    let text = response.region_error()?.get_message();
    text.starts_with(REJECTION_WORDS)
        .then(|| RpcStatus::with_message(RpcStatusCode::PERMISSION_DENIED, text.to_owned()))
}
