//! Creates a peer from its persisted state, or without any.

use std::sync::Arc;

use engine_traits::KvEngine;
use kvproto::metapb;
use kvproto::raft_serverpb::{PeerState, RaftLocalState, RegionLocalState};
use raft::RawNode;
use raft_log_engine::RaftLog;

use super::{LogWrites, Peer, StoreContext};
use crate::apply::Apply;
use crate::lease::Lease;
use crate::log::RegionLog;
use crate::old_copy::LOST_WRITES;
use crate::{Error, Result, StoreMeta, members, old_copy, snapshot, states};

impl<L: RaftLog> Peer<L> {
    /// Loads the peer that `state` describes from the engine and the log.
    pub fn load(
        context: StoreContext<L>,
        engine: &impl KvEngine,
        state: RegionLocalState,
    ) -> Result<Self> {
        let region_id = state.get_region().get_id();
        if state.get_state() == PeerState::Unavailable {
            let reason = match old_copy::has_lost_writes(engine, region_id)? {
                true => format!("{LOST_WRITES}: its leader has lacked committed entries"),
                false => "a consistency check has failed".to_owned(),
            };
            return Err(Error::corrupt(region_id, reason));
        }
        let dir = context.restore_dir(region_id);
        let state = snapshot::resume(engine, &context.log, &dir, state)?;
        let region = state.get_region();
        let me = members::on_store(region, context.store_id)
            .cloned()
            .ok_or_else(|| Error::corrupt(region_id, "the region has no peer on this store"))?;
        if old_copy::is_distrusted(engine, me.get_id())? {
            return Err(Error::corrupt(region_id, old_copy::DISTRUSTED));
        }
        let progress = states::apply_state(engine, region_id)?
            .ok_or_else(|| Error::corrupt(region_id, "apply state is missing"))?;
        let saved = context.log.raft_state(region_id)?;
        let begins = progress.get_applied_index() == states::INIT_LOG_INDEX;
        let mut raft_state = match saved {
            Some(state) if state.get_last_index() != 0 => state,
            // The region was created by a split or by bootstrap and has not written to its log yet.
            // A vote that it cast while uninitialized still counts.
            persisted if begins => states::first_raft_state(persisted),
            Some(_) | None => {
                let what = format!(
                    "applied index is {}, but the Raft log is missing",
                    progress.get_applied_index()
                );
                return Err(Error::corrupt(region_id, what));
            }
        };
        // Applied entries are committed, even if the persisted commit index lags.
        let commit = progress
            .get_commit_index()
            .max(progress.get_applied_index());
        let hard_state = raft_state.mut_hard_state();
        hard_state.commit = hard_state.commit.max(commit);
        if hard_state.commit > raft_state.get_last_index() {
            let what = format!(
                "commit index {} exceeds last log index {}",
                raft_state.get_hard_state().commit,
                raft_state.get_last_index()
            );
            return Err(Error::corrupt(region_id, what));
        }
        let log = RegionLog::open(
            context.log.clone(),
            region_id,
            members::conf_state(region),
            &raft_state,
            progress.get_truncated_state(),
        )?;
        let applied = progress.get_applied_index();
        let term = raft::Storage::term(&log, applied)
            .map_err(|error| Error::corrupt(region_id, format!("entry {applied}: {error}")))?;
        let apply = Apply::new(context.store_id, state, progress, term);
        Peer::new(context, me, log, apply, raft_state)
    }

    /// Creates an uninitialized peer, which a message from another peer has caused and which waits
    /// for a snapshot. It may have existed and voted before a restart. The sender knew it as a
    /// member in `epoch`, so a peer with an older epoch cannot declare it removed.
    pub fn uninitialized(
        context: StoreContext<L>,
        region_id: u64,
        me: metapb::Peer,
        epoch: metapb::RegionEpoch,
    ) -> Result<Self> {
        let mut state = RegionLocalState::default();
        state.mut_region().set_id(region_id);
        state.mut_region().set_region_epoch(epoch);
        let raft_state = context.log.raft_state(region_id)?.unwrap_or_default();
        if raft_state.get_last_index() != 0 {
            return Err(Error::corrupt(
                region_id,
                "uninitialized peer has log entries",
            ));
        }
        Peer::without_log(context, state, me, raft_state)
    }

    /// Creates the quarantined stand-in for a replica that cannot be loaded or has lost its state.
    /// It lets the leader and PD replace the replica.
    pub(crate) fn stand_in(
        context: StoreContext<L>,
        state: RegionLocalState,
        me: metapb::Peer,
        what: String,
    ) -> Result<Self> {
        let mut peer = Peer::without_log(context, state, me, RaftLocalState::default())?;
        peer.quarantine(what);
        Ok(peer)
    }

    fn without_log(
        context: StoreContext<L>,
        state: RegionLocalState,
        me: metapb::Peer,
        raft_state: RaftLocalState,
    ) -> Result<Self> {
        let log = RegionLog::open(
            context.log.clone(),
            state.get_region().get_id(),
            Default::default(),
            &raft_state,
            &Default::default(),
        )?;
        let apply = Apply::new(context.store_id, state, Default::default(), 0);
        Peer::new(context, me, log, apply, raft_state)
    }

    fn new(
        context: StoreContext<L>,
        me: metapb::Peer,
        log: RegionLog<L>,
        apply: Apply,
        state: RaftLocalState,
    ) -> Result<Self> {
        let config = &context.config;
        let raft_config = raft::Config {
            id: me.get_id(),
            election_tick: config.election_ticks,
            heartbeat_tick: config.heartbeat_ticks,
            applied: apply.applied().index,
            max_size_per_msg: config.message_max_bytes,
            max_inflight_msgs: config.inflight_messages,
            max_committed_size_per_ready: config.apply_max_bytes,
            check_quorum: true,
            pre_vote: true,
            skip_bcast_commit: true,
            ..raft::Config::default()
        };
        let region_id = apply.region().get_id();
        let logger = crate::raft_logger::logger(region_id);
        let mut raft = RawNode::new(&raft_config, log, &logger)
            .map_err(|error| Error::corrupt(region_id, error))?;
        // The buffers take 2 KB per peer, and only a leader that replicates needs them.
        raft.raft.maybe_free_inflight_buffers();
        let mut peer = Peer {
            lease: Lease::new(config.lease()),
            context,
            me,
            raft,
            apply,
            proposals: Default::default(),
            reads: Default::default(),
            membership: Default::default(),
            role: Default::default(),
            log_writes: LogWrites::new(state.get_hard_state().clone()),
            log_size: Default::default(),
            unapplied: Default::default(),
            outbox: Default::default(),
            flow: Default::default(),
            incoming: Default::default(),
            support: Default::default(),
            idle: Default::default(),
            consistency: None,
            corrupt_data: None,
            merge: None,
            quarantine: None,
        };
        peer.set_election_timeout();
        Ok(peer)
    }

    /// Makes the peer part of a store, which from now on grants its catch-up traffic.
    pub(crate) fn join_store(&mut self, meta: &Arc<StoreMeta>) {
        self.apply.meta = Some(meta.clone());
        if flow_control_is_on() {
            self.raft.mut_store().grant(Vec::new());
        }
    }
}

/// Returns true, except in the mutant with which the simulator proves its check.
fn flow_control_is_on() -> bool {
    fail::fail_point!("raftstore_catch_up_unbounded", |_| false);
    true
}
