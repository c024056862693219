//! Follows one key range of the etcd store, for the streams that watch a single range.

use futures::future::{Either, select};
use pd_core::Cluster;
use pd_etcd::{EventBatch, WatchFilter};
use tokio::sync::watch;

use super::Shared;
use crate::{Error, Result};

/// Bytes of events that a stream reads at once. A client that does not read keeps them in memory
/// several times: as events, as a message, in gRPC's buffers; and it may have a thousand streams.
pub(super) const ROUND_BYTES: usize = 64 << 10;

/// A position in history. Nothing is queued: it reads on when its stream is ready for more.
pub(super) struct Follower {
    interest: WatchFilter,
    next: i64,
    groups: watch::Receiver<u64>,
}

impl Follower {
    /// Starts at revision `from`; 0 or less means the next revision.
    pub(super) async fn new(shared: &Shared, interest: WatchFilter, from: i64) -> Result<Follower> {
        // Known before the first look, so that no group is missed.
        let groups = shared.cluster.groups();
        let next = match from {
            1.. => from,
            _ => shared.read_etcd(|etcd| Ok(etcd.revision() + 1)).await?,
        };
        Ok(Follower {
            interest,
            next,
            groups,
        })
    }

    /// Waits for events, and the revision of the store by then. Fails with
    /// [`EtcdError::Compacted`](pd_etcd::EtcdError::Compacted) when history is gone.
    pub(super) async fn next(&mut self, shared: &Shared) -> Result<(EventBatch, i64)> {
        loop {
            let (interest, next) = (&self.interest, self.next);
            let look = |etcd: &pd_etcd::EtcdState| {
                Ok((etcd.events(interest, next, ROUND_BYTES)?, etcd.revision()))
            };
            let (batch, revision) = shared.read_etcd(look).await?;
            self.next = batch.next_revision;
            if !batch.events.is_empty() {
                return Ok((batch, revision));
            }
            if self.next <= revision {
                continue;
            }
            let next_group = Box::pin(Cluster::next_group(&mut self.groups));
            match select(next_group, shared.stop.wait()).await {
                Either::Left((next_group, _)) => next_group?,
                Either::Right(_) => return Err(Error::Stopped),
            }
        }
    }
}
