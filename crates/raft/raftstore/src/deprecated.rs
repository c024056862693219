//! Deprecated aliases of renamed public items. They keep the former names compiling.

use std::sync::Arc;

use engine_traits::KvEngine;
use kvproto_messages::metapb;
use kvproto_messages::pdpb::RegionHeartbeatRequest;
use kvproto_messages::raft_serverpb::RaftMessage;
use liveness::Liveness;
use raft_log_engine::RaftLog;
use runtime::Instant;

use crate::{ApplyTask, Peer, Rejection, RequestContext, Result, Store, StoreContext};

#[doc(hidden)]
#[deprecated(note = "renamed to `RequestContext`")]
pub type Envelope = RequestContext;

#[doc(hidden)]
#[deprecated(note = "renamed to `Rejection`")]
pub type Refusal = Rejection;

impl<L: RaftLog> Peer<L> {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `uninitialized`")]
    pub fn awaiting(
        context: StoreContext<L>,
        region_id: u64,
        me: metapb::Peer,
        epoch: metapb::RegionEpoch,
    ) -> Result<Self> {
        Self::uninitialized(context, region_id, me, epoch)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `region_heartbeat`")]
    pub fn report(&self) -> Option<RegionHeartbeatRequest> {
        self.region_heartbeat()
    }
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `enable_async_apply`")]
    pub fn apply_apart(&mut self, submit: impl FnMut(ApplyTask) + Send + 'static) {
        self.enable_async_apply(submit);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `run_pending_elections`")]
    pub fn fill_vacancies(&mut self, now: Instant) {
        self.run_pending_elections(now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_liveness_changes`")]
    pub fn heed_liveness(&mut self, now: Instant) {
        self.handle_liveness_changes(now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `next_election_check`")]
    pub fn next_vacancy(&self) -> Option<Instant> {
        self.next_election_check()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `enable_liveness`")]
    pub fn rely_on(&mut self, liveness: &Arc<Liveness>, opened: Instant) -> Result<()> {
        self.enable_liveness(liveness, opened)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `enable_early_send`")]
    pub fn send_ahead(&mut self, send: impl FnMut(Vec<RaftMessage>) + Send + 'static) {
        self.enable_early_send(send);
    }
}
