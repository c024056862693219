//! Starts the consistency check of a region.

use engine_traits::KvEngine;
use futures::FutureExt as _;
use futures::channel::oneshot;
use kv::{Error, Result};
use raftstore::ConsistencyReport;

use crate::commands::Command;
use crate::engine::RaftEngine;

impl<E: KvEngine> RaftEngine<E> {
    /// Compares the replicas of a region that this store leads. Each of them passes `context` to
    /// its [hasher](crate::Hooks::hasher). A replica that differs from a majority of the voters
    /// is quarantined.
    ///
    /// # Errors
    ///
    /// Fails with [`kv::Error::Region`] if this store does not lead the region until the end,
    /// another check is in progress, or the cluster may have a TiKV store.
    pub fn check_consistency(
        &self,
        region_id: u64,
        context: Vec<u8>,
    ) -> impl Future<Output = Result<ConsistencyReport>> + Send + 'static + use<E> {
        let (responder, response) = oneshot::channel();
        let command = Command::CheckConsistency {
            region_id,
            context,
            reply: Box::new(move |result| drop(responder.send(result))),
        };
        self.inner.commands.submit(command, 0);
        response.map(|result| Ok(result.map_err(|_| Error::Closed)??))
    }
}
