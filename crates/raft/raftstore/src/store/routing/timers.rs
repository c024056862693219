//! What time drives in a store: the ticks of its regions, and failover by store liveness.

use std::sync::Arc;
use std::time::Duration;

use engine_traits::KvEngine;
use liveness::Liveness;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::Result;
use crate::store::failover::{Cause, TURN};
use crate::store::stale_peer;

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Ticks all regions that are not hibernated.
    pub fn tick(&mut self, now: Instant) {
        self.ticks += 1;

        self.failover.request_support(now);
        if let Some(job) = self.file_healing.tick(&mut self.peers, &self.engine, now) {
            self.pipeline.submit(job);
        }
        self.removals.tick();
        self.admissions.expire(&self.peers, self.ticks);
        self.stuck_notices.report(&self.peers, self.ticks);

        let regions = self.peers.begin_tick(self.ticks);
        let may_vote = self.vote_delay.may_vote(now);
        let extension = self.shard.meta().election_timeout_extension(now);
        for region_id in regions {
            self.tick_region(region_id, may_vote, extension, now);
        }
    }

    fn tick_region(&mut self, region_id: u64, may_vote: bool, extension: Duration, now: Instant) {
        let Some(peer) = self.peers.get_mut(region_id) else {
            return;
        };

        // A candidate votes for itself.
        let may_campaign = may_vote && !self.failover.defers_campaign(region_id, now);
        peer.tick_on_store(now, may_campaign, extension);

        if peer.misses_leader() {
            self.output
                .messages
                .extend(stale_peer::checks_for_peers(peer));
            self.shard
                .meta()
                .queue_stale_peer_check(stale_peer::check_for_pd(peer));
        }

        let hibernates = self.failover.is_enabled() && peer.tick_hibernation();
        let has_work = peer.has_work() || peer.is_merge_due();

        if may_vote && let Some(incarnation) = peer.drop_unsupported_leader() {
            // The store's first liveness heartbeat may be in flight. Once it gets support, its
            // leader sends a Raft heartbeat again.
            let cause = Cause::StoreFailed(incarnation);
            self.failover
                .schedule_election(region_id, cause, &mut self.peers, now + TURN * 3);
        }

        if !hibernates {
            self.peers.keep_ticking(region_id);
        }
        if has_work {
            self.peers.schedule(region_id);
        }
    }

    /// Enables support-based leases, hibernation and failover, driven by `liveness`. Must be called
    /// before any other work, with the time at which the store was opened.
    pub fn enable_liveness(&mut self, liveness: &Arc<Liveness>, opened: Instant) -> Result<()> {
        self.failover.enable(liveness, opened);

        let votes_from = self.vote_delay.enable_liveness(&self.engine, opened)?;
        self.failover.adopt(&mut self.peers, votes_from);
        Ok(())
    }

    /// Handles the changes in support that `liveness` has recorded since the last call.
    pub fn handle_liveness_changes(&mut self, now: Instant) {
        if self.failover.handle_changes(&mut self.peers, now) {
            self.run_pending_elections(now);
        }
    }

    /// Returns when [`run_pending_elections`](Self::run_pending_elections) has work next.
    pub fn next_election_check(&self) -> Option<Instant> {
        let times = [self.failover.next_step(), self.held_requests.next_timeout()];

        times.into_iter().flatten().min()
    }

    /// Makes the peers campaign whose turn has come, makes partitioned leaders step down, and
    /// releases held requests.
    pub fn run_pending_elections(&mut self, now: Instant) {
        self.failover.step(&mut self.peers, now);

        for (region_id, request) in self.held_requests.release(&self.peers, now) {
            self.submit(region_id, request, now);
        }
    }

    /// Records how long a [`run`](Self::run) that ended at `now` took. On a store with a slow disk,
    /// a pending election gets more time before a peer campaigns again.
    pub fn record_round_time(&mut self, time: Duration, now: Instant) {
        self.failover.record_round_time(time, now);
    }

    /// Returns the longest time that a round or a log write has taken in the last 10 s.
    pub fn recent_round_time(&self, now: Instant) -> Duration {
        self.failover.round_time(now)
    }
}
