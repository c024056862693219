//! How long a store refuses to vote after a restart.
//!
//! The store has forgotten which leaders it acknowledged, so it waits until all their leases have
//! expired. A time-based lease can last an election timeout. Support in store liveness is shorter,
//! and [`SHORT_VOTE_GUARD_KEY`] records that no local peer was bound by anything else.

use std::time::Duration;

use engine_traits::{Cf, KvEngine, WriteBatch as _, WriteOptions};
use fail::fail_point;
use keys::SHORT_VOTE_GUARD_KEY;
use kvproto_messages::eraftpb::MessageType;
use kvproto_messages::raft_serverpb::RaftMessage;
use liveness::SUPPORT_DURATION_MAX;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Shard;
use crate::peer::{LivenessTag, is_from_leader, is_transfer_vote};
use crate::{Config, Result};

pub(super) struct VoteDelay {
    shard: Shard,
    /// The store had a Raft log when it was opened, so it may have acknowledged a leader before.
    is_restarted: bool,
    uses_liveness: bool,
    votes_from: Instant,
}

impl VoteDelay {
    pub(super) fn new(shard: &Shard, log: &impl RaftLog, now: Instant) -> Self {
        let is_restarted = !log.regions().is_empty();
        let delay = if is_restarted {
            election_timeout(shard.config())
        } else {
            Duration::ZERO
        };

        VoteDelay {
            shard: shard.clone(),
            is_restarted,
            uses_liveness: false,
            votes_from: now + delay,
        }
    }

    /// Adapts the delay of a store that was `opened` to store liveness. Returns its end.
    pub(super) fn enable_liveness(
        &mut self,
        engine: &impl KvEngine,
        opened: Instant,
    ) -> Result<Instant> {
        self.uses_liveness = true;

        let mut marker = self.shard.meta().guard_marker.lock();
        marker.is_persisted = engine.get(Cf::Raft, SHORT_VOTE_GUARD_KEY)?.is_some();

        if self.is_restarted {
            // Support from before the restart can outlast a short election timeout.
            let support_ends = opened + SUPPORT_DURATION_MAX;

            self.votes_from = if marker.is_persisted {
                support_ends
            } else {
                support_ends.max(self.votes_from)
            };
        }

        marker.timed_guard_until = Some(self.votes_from);
        Ok(self.votes_from)
    }

    /// Returns whether every lease that this store may have acknowledged before its restart has
    /// expired.
    pub(super) fn may_vote(&self, now: Instant) -> bool {
        fail_point!("raftstore_votes_after_start", |_| true);
        now >= self.votes_from
    }

    /// Returns whether a peer may see `message`. The sender of one that is dropped repeats it.
    pub(super) fn admits(
        &self,
        message: &RaftMessage,
        engine: &impl KvEngine,
        now: Instant,
    ) -> Result<bool> {
        let raft_message = message.get_message();

        let asks_for_vote = matches!(
            raft_message.get_msg_type(),
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
        );
        if asks_for_vote && !self.may_vote(now) && !is_transfer_vote(raft_message) {
            return Ok(false);
        }

        if is_from_leader(raft_message)
            && !LivenessTag::leader_uses_support(message.get_extra_ctx())
        {
            return self.allow_timed_guard(engine, now);
        }
        Ok(true)
    }

    /// Prepares for a message from a leader with a time-based lease. Its vote guard outlasts the
    /// short wait after a restart, so the marker for that wait must be deleted durably first.
    /// Returns `false` if the disk is full.
    fn allow_timed_guard(&self, engine: &impl KvEngine, now: Instant) -> Result<bool> {
        let mut marker = self.shard.meta().guard_marker.lock();

        if marker.is_persisted {
            let mut batch = engine.write_batch();
            batch.delete(Cf::Raft, SHORT_VOTE_GUARD_KEY);

            match engine.write(batch, &WriteOptions::SYNCED) {
                Err(engine_traits::Error::NoSpace(_)) => return Ok(false),
                written => written?,
            }
            marker.is_persisted = false;
        }

        // Ticks may be late.
        let until = now + election_timeout(self.shard.config()).saturating_mul(2);
        marker.timed_guard_until = marker.timed_guard_until.max(Some(until));
        Ok(true)
    }

    /// Persists the marker once no vote guard on this store outlasts liveness support.
    pub(super) fn mark_short_guards(&self, engine: &impl KvEngine, now: Instant) -> Result<()> {
        let mut marker = self.shard.meta().guard_marker.lock();

        let has_expired = marker.timed_guard_until.is_some_and(|until| until <= now);
        if !self.uses_liveness || marker.is_persisted || !has_expired {
            return Ok(());
        }

        let mut batch = engine.write_batch();
        batch.put(Cf::Raft, SHORT_VOTE_GUARD_KEY, b"1");

        // A lost marker only delays the first vote after a restart, which is not worth a flush.
        let options = match engine.wal_bypass() {
            Some(_) => WriteOptions::default(),
            None => WriteOptions::SYNCED,
        };
        match engine.write(batch, &options) {
            // The next call retries.
            Err(engine_traits::Error::NoSpace(_)) => return Ok(()),
            written => written?,
        }

        marker.is_persisted = true;
        Ok(())
    }
}

fn election_timeout(config: &Config) -> Duration {
    let ticks = u32::try_from(config.election_ticks).unwrap_or(u32::MAX);

    config.tick_interval.saturating_mul(ticks)
}

#[cfg(test)]
mod tests {
    use engine_traits::Peekable;

    use super::*;
    use crate::store::fixture::{self, Fixture, start};

    #[test]
    fn leader_with_a_timed_lease_removes_the_marker_until_its_guard_has_expired() {
        let store = Fixture::new();
        let engine = &store.engine;
        let has_marker = || {
            engine
                .get(Cf::Raft, SHORT_VOTE_GUARD_KEY)
                .unwrap()
                .is_some()
        };

        let mut delay = VoteDelay::new(&store.shard, &store.context.log, start());
        delay.enable_liveness(engine, start()).unwrap();
        delay.mark_short_guards(engine, start()).unwrap();
        assert!(has_marker());

        let heartbeat = fixture::message(7, MessageType::MsgHeartbeat);
        assert!(delay.admits(&heartbeat, engine, start()).unwrap());
        assert!(!has_marker());

        let timeout = election_timeout(store.shard.config());
        delay.mark_short_guards(engine, start() + timeout).unwrap();
        assert!(!has_marker());

        delay
            .mark_short_guards(engine, start() + timeout * 2)
            .unwrap();
        assert!(has_marker());
    }
}
