//! Deprecated aliases that keep the former public names working.

use std::sync::Arc;

use grpcio::RpcStatus;
use liveness::Transport;

use crate::{RaftClient, SnapshotPart};

#[doc(hidden)]
#[deprecated(note = "renamed to `liveness_service`")]
pub use crate::liveness_service as beat_service;
#[doc(hidden)]
#[deprecated(note = "renamed to `reject_stream`")]
pub use crate::reject_stream as refuse_stream;

impl RaftClient {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `liveness_transport`")]
    #[must_use]
    pub fn beats(&self) -> Arc<dyn Transport> {
        self.liveness_transport()
    }
}

impl SnapshotPart {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `resume_offset`")]
    #[must_use]
    pub fn answered(status: &RpcStatus) -> Option<u64> {
        Self::resume_offset(status)
    }
}
