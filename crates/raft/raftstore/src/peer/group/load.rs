//! Creates a Raft group from its persisted state, or without any.

use engine_traits::KvEngine;
use kvproto_messages::metapb;
use kvproto_messages::raft_serverpb::{
    PeerState, RaftApplyState, RaftLocalState, RegionLocalState,
};
use raft::RawNode;
use raft_log_engine::RaftLog;

use super::RaftGroup;
use crate::apply::Apply;
use crate::log::RegionLog;
use crate::old_copy::LOST_WRITES;
use crate::{Error, Result, StoreContext, members, old_copy, snapshot, states};

impl<L: RaftLog> RaftGroup<L> {
    /// Loads the group that `state` describes from the engine and the log.
    pub(in crate::peer) fn load(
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

        let restore_dir = context.restore_dir(region_id);
        let data_files = &context.data_files;
        let state = snapshot::resume(engine, &context.log, &restore_dir, data_files, state)?;
        let region = state.get_region();

        let me = members::on_store(region, context.store_id)
            .cloned()
            .ok_or_else(|| Error::corrupt(region_id, "the region has no peer on this store"))?;

        let apply_state = states::apply_state(engine, region_id)?
            .ok_or_else(|| Error::corrupt(region_id, "apply state is missing"))?;
        let raft_state = load_raft_state(&context.log, region_id, &apply_state)?;
        let log = RegionLog::open(
            context.log.clone(),
            region_id,
            members::conf_state(region),
            &raft_state,
            apply_state.get_truncated_state(),
        )?;

        let applied = apply_state.get_applied_index();
        let applied_term = raft::Storage::term(&log, applied)
            .map_err(|error| Error::corrupt(region_id, format!("entry {applied}: {error}")))?;
        log.verify_unapplied(applied)?;

        let apply = Apply::new(context.store_id, state, apply_state, applied_term);

        RaftGroup::new(context, me, log, apply)
    }

    /// Creates the group of a peer that has no data yet. It may have voted before a restart.
    pub(in crate::peer) fn uninitialized(
        context: StoreContext<L>,
        region_id: u64,
        me: metapb::Peer,
        epoch: metapb::RegionEpoch,
    ) -> Result<Self> {
        let raft_state = context.log.raft_state(region_id)?.unwrap_or_default();
        if raft_state.get_last_index() != 0 {
            let what = "uninitialized peer has log entries";
            return Err(Error::corrupt(region_id, what));
        }

        let mut state = RegionLocalState::default();
        state.mut_region().set_id(region_id);
        state.mut_region().set_region_epoch(epoch);

        RaftGroup::without_log(context, state, me, &raft_state)
    }

    /// Creates a group without entries and without voters.
    pub(in crate::peer) fn without_log(
        context: StoreContext<L>,
        state: RegionLocalState,
        me: metapb::Peer,
        raft_state: &RaftLocalState,
    ) -> Result<Self> {
        let log = RegionLog::open(
            context.log.clone(),
            state.get_region().get_id(),
            Default::default(),
            raft_state,
            &Default::default(),
        )?;
        let apply = Apply::new(context.store_id, state, Default::default(), 0);

        RaftGroup::new(context, me, log, apply)
    }

    fn new(
        context: StoreContext<L>,
        me: metapb::Peer,
        log: RegionLog<L>,
        apply: Apply,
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
        let mut node = RawNode::new(&raft_config, log, &logger)
            .map_err(|error| Error::corrupt(region_id, error))?;

        // The buffers take 2 KB per peer, and only a leader that replicates needs them.
        node.raft.maybe_free_inflight_buffers();

        let mut group = RaftGroup {
            context,
            me,
            node,
            apply,
            shared_applied_index: Default::default(),
            liveness: None,
            elections: 0,
            timeout_extended_since: None,
        };
        group.set_election_timeout();
        Ok(group)
    }
}

/// Reads the Raft state of a region that has data.
fn load_raft_state(
    log: &impl RaftLog,
    region_id: u64,
    apply_state: &RaftApplyState,
) -> Result<RaftLocalState> {
    let applied = apply_state.get_applied_index();

    let mut raft_state = match log.raft_state(region_id)? {
        Some(state) if state.get_last_index() != 0 => state,
        // The region was created by a split or by bootstrap and has not written to its log yet. A
        // vote that it cast while uninitialized still counts.
        persisted if applied == states::INIT_LOG_INDEX => states::first_raft_state(persisted),
        _ => {
            let what = format!("applied index is {applied}, but the Raft log is missing");
            return Err(Error::corrupt(region_id, what));
        }
    };

    // Applied entries are committed, even if the persisted commit index lags.
    let commit = raft_state
        .get_hard_state()
        .commit
        .max(apply_state.get_commit_index())
        .max(applied);
    raft_state.mut_hard_state().commit = commit;

    let last_index = raft_state.get_last_index();
    if commit > last_index {
        let what = format!("commit index {commit} exceeds last log index {last_index}");
        return Err(Error::corrupt(region_id, what));
    }
    Ok(raft_state)
}
