//! Checks that incoming streams and messages are addressed to this store.
//!
//! Addresses are reused, so a store may connect to one that has replaced its target, even in
//! another cluster. The stream then ends with an error, after which the sender resolves the address
//! again. It keeps retrying until that helps, so a rejection is counted each time but logged only
//! once.

use std::collections::BTreeSet;

use grpcio::{Metadata, RpcStatus, RpcStatusCode};
use kvproto::raft_serverpb::RaftMessage;
use parking_lot::Mutex;

use crate::identity::{CLUSTER_HEADER, ServiceIdentity, TARGET_HEADER};
use crate::metrics;

/// Maximum number of distinct rejections that are logged. Further ones are only counted.
const LOGGED_MAX: usize = 100;

/// The reason for rejecting a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rejection {
    /// The stream comes from the given cluster.
    OtherCluster(u64),
    /// The stream carried a message for the given store.
    OtherStore(u64),
    /// The stream carried a malformed message.
    Malformed,
}

/// Rejects streams and messages that are addressed to another cluster or store.
pub(crate) struct RecipientCheck {
    identity: ServiceIdentity,
    /// The rejections that have been logged.
    already_logged: Mutex<BTreeSet<Rejection>>,
}

impl RecipientCheck {
    pub(crate) fn new(identity: ServiceIdentity) -> Self {
        RecipientCheck {
            identity,
            already_logged: Mutex::default(),
        }
    }

    /// Rejects a stream whose header names another cluster.
    pub(crate) fn check_stream(&self, peer: &str, headers: &Metadata) -> Result<(), RpcStatus> {
        let store_id = self.identity.store_id;
        if let Some(theirs) = id_in(headers, TARGET_HEADER).filter(|it| *it != store_id) {
            let reason = format!("the stream is for store {theirs}, this is store {store_id}");
            return Err(self.reject(peer, Rejection::OtherStore(theirs), reason));
        }
        let ours = self.identity.cluster_id;
        match id_in(headers, CLUSTER_HEADER) {
            Some(theirs) if theirs != ours => {
                let reason =
                    format!("the stream is from cluster {theirs}, this store is in cluster {ours}");
                Err(self.reject(peer, Rejection::OtherCluster(theirs), reason))
            }
            _ => Ok(()),
        }
    }

    /// Rejects a message for another store.
    pub(crate) fn check(&self, peer: &str, message: &RaftMessage) -> Result<(), RpcStatus> {
        let (theirs, ours) = (message.get_to_peer().get_store_id(), self.identity.store_id);
        if theirs == ours {
            return Ok(());
        }
        let reason = format!("the message is for store {theirs}, this is store {ours}");
        Err(self.reject(peer, Rejection::OtherStore(theirs), reason))
    }

    /// Returns the status that rejects a malformed message.
    pub(crate) fn malformed(&self, peer: &str, reason: String) -> RpcStatus {
        self.reject(peer, Rejection::Malformed, reason)
    }

    fn reject(&self, peer: &str, rejection: Rejection, reason: String) -> RpcStatus {
        metrics::raft_rejected(match rejection {
            Rejection::OtherCluster(_) => "cluster",
            Rejection::OtherStore(_) => "store",
            Rejection::Malformed => "malformed",
        });
        let mut already_logged = self.already_logged.lock();
        if already_logged.len() < LOGGED_MAX && already_logged.insert(rejection) {
            tracing::warn!(peer, reason, "rejected stream from another store");
        }
        RpcStatus::with_message(RpcStatusCode::INVALID_ARGUMENT, reason)
    }
}

/// Returns the id in a stream's header. A value that is not a number gives 0, which is no id.
fn id_in(headers: &Metadata, header: &str) -> Option<u64> {
    let (_, value) = headers.iter().find(|(name, _)| *name == header)?;
    let text = std::str::from_utf8(value).ok();
    Some(text.and_then(|text| text.parse().ok()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use test_tools::log::logged;

    use super::*;

    #[test]
    fn rejections_are_logged_once_and_up_to_a_limit() {
        let recipient = RecipientCheck::new(ServiceIdentity {
            cluster_id: 7,
            store_id: 1,
        });
        let lines = |rejections: &[Rejection]| {
            let reject = |rejection| drop(recipient.reject("peer", rejection, "reason".to_owned()));
            let lines = logged(|| rejections.iter().copied().for_each(reject));
            lines.lines().count()
        };
        let some = [
            Rejection::OtherStore(2),
            Rejection::OtherStore(2),
            Rejection::OtherCluster(2),
            Rejection::Malformed,
            Rejection::Malformed,
        ];
        assert_eq!(lines(&some), 3);
        assert_eq!(lines(&some), 0);
        let many: Vec<_> = (10..1000).map(Rejection::OtherStore).collect();
        assert_eq!(lines(&many), LOGGED_MAX - 3);
    }
}
