//! One peer of one region: its Raft group, and the parts that each own one piece of its state.
//!
//! A part has private fields. Its methods take the [`Facts`] of the Raft group and return a
//! decision, so its unit tests need no store. [`Peer`] only routes: it passes each input to the
//! parts, and carries out what they decide (`routing`).
//!
//! A peer has no thread, reads no clock, and does I/O only through the engine and the log that a
//! round passes to it. [`run`](crate::round::run) drives it through Ready rounds:
//!
//! 1. The peer takes messages, commands and ticks. They change only its in-memory state.
//! 2. `begin_round` proposes the batched writes and adds the `Ready`'s entries and hard state to a
//!    log batch shared with other peers (`log_writes`). A leader's entries can already be sent to
//!    its followers (`outbox`).
//! 3. The batch is synced, in the round or on another thread. Votes and append responses wait for
//!    that, and so does the persisted index of raft-rs. Further rounds need not.
//! 4. The committed entries that are persisted here are applied, in the round or on another thread
//!    (`unapplied`). That write need not be synced, because the log has the entries.
//! 5. `end_round` calls the write callbacks, serves pending reads and releases the messages.

mod admission;
mod compaction;
mod conf_change;
mod consistency;
mod corrupt_data;
mod facts;
mod flow;
mod group;
mod hibernation;
mod incoming_snapshot;
mod ingest;
mod lease;
mod log_writes;
mod membership;
mod merge;
mod message_check;
mod outbox;
mod outgoing_snapshot;
mod proposal_batch;
mod proposals;
mod quarantine;
mod reads;
mod recovery;
mod role;
mod routing;
mod status;
mod transfer;
mod unapplied;
mod vote_guard;
mod wire;

use std::path::PathBuf;
use std::sync::Arc;

use data_files::DataFiles;
use engine_traits::KvEngine;
use kvproto_messages::metapb;
use kvproto_messages::raft_serverpb::{RaftLocalState, RegionLocalState};
use raft_log_engine::RaftLog;
use runtime::Instant;

use crate::{Config, Error, Result, old_copy};
use compaction::Compaction;
use consistency::Consistency;
pub use consistency::{ConsistencyReply, ConsistencyReport};
use corrupt_data::CorruptData;
use facts::Facts;
use flow::Flow;
use group::RaftGroup;
use hibernation::Hibernation;
use incoming_snapshot::IncomingSnapshot;
use lease::Lease;
pub use lease::SharedLease;
use log_writes::LogWrites;
use membership::Membership;
pub use merge::TakeLocks;
use merge::{MergePreparation, MergeSource, MergeTarget};
use outbox::Outbox;
pub(crate) use outgoing_snapshot::{OutgoingSnapshot, approximate_size};
use proposals::Proposals;
use quarantine::Quarantine;
use reads::{FollowerReads, LeaderReads};
pub use recovery::ReplicaReport;
use role::Role;
pub use status::{LeaderProgress, MemberStatus, PeerStatus, ReplicaProgress};
pub(crate) use unapplied::ApplyTasks;
use unapplied::Unapplied;
use vote_guard::VoteGuard;
pub(crate) use wire::{
    LivenessTag, Notice, extra_message, is_from_leader, is_initial, is_transfer_vote,
    tagged_message,
};

/// The state that all peers of a store share.
#[derive(Clone)]
pub struct StoreContext<L> {
    /// The store's id.
    pub store_id: u64,
    /// The raftstore settings.
    pub config: Arc<Config>,
    /// The Raft logs.
    pub log: L,
    /// The seed for randomized election timeouts, which makes a run reproducible.
    pub seed: u64,
    /// The directory that holds received snapshots while they are restored, with a subdirectory per
    /// region. Only this store may use it.
    pub snapshots: PathBuf,
    /// Opens the snapshot files that the store generates or restores.
    pub data_files: DataFiles,
}

impl<L> StoreContext<L> {
    pub(crate) fn restore_dir(&self, region_id: u64) -> PathBuf {
        self.snapshots.join(region_id.to_string())
    }
}

/// One replica of a region: a raft-rs node with its proposals, reads, lease and apply state.
pub struct Peer<L: RaftLog> {
    group: RaftGroup<L>,

    role: Role,
    lease: Lease,
    vote_guard: VoteGuard,
    membership: Membership,
    hibernation: Hibernation,

    proposals: Proposals,
    leader_reads: LeaderReads,
    follower_reads: FollowerReads,

    log_writes: LogWrites,
    unapplied: Unapplied,
    outbox: Outbox,
    flow: Flow,
    compaction: Compaction,
    incoming_snapshot: IncomingSnapshot,

    merge_preparation: MergePreparation,
    merge_source: MergeSource,
    merge_target: MergeTarget,

    consistency: Consistency,
    corrupt_data: CorruptData,
    quarantine: Quarantine,
}

impl<L: RaftLog> Peer<L> {
    /// Loads the peer that `state` describes from the engine and the log.
    pub fn load(
        context: StoreContext<L>,
        engine: &impl KvEngine,
        state: RegionLocalState,
    ) -> Result<Self> {
        let peer = Peer::new(RaftGroup::load(context, engine, state)?);

        if old_copy::is_distrusted(engine, peer.me().get_id())? {
            return Err(Error::corrupt(peer.region().get_id(), old_copy::DISTRUSTED));
        }
        Ok(peer)
    }

    /// Loads a peer of an old copy for an unsafe recovery. It is fenced, so it applies its log, but
    /// neither votes nor serves.
    pub(crate) fn load_fenced(
        context: StoreContext<L>,
        engine: &impl KvEngine,
        state: RegionLocalState,
        now: Instant,
    ) -> Result<Self> {
        let mut peer = Peer::new(RaftGroup::load(context, engine, state)?);

        // The data of this replica may be all that is left of its region.
        if peer.group.has_committed_own_removal() {
            let what = "its committed log removes the replica";
            return Err(Error::corrupt(peer.region().get_id(), what));
        }

        peer.fence(now);
        Ok(peer)
    }

    /// Creates an uninitialized peer, which a message from another peer has caused and which waits
    /// for a snapshot. It may have existed and voted before a restart. The sender knew it as a
    /// member in `epoch`, so a peer with an older epoch cannot declare it removed.
    pub(crate) fn uninitialized(
        context: StoreContext<L>,
        region_id: u64,
        me: metapb::Peer,
        epoch: metapb::RegionEpoch,
    ) -> Result<Self> {
        RaftGroup::uninitialized(context, region_id, me, epoch).map(Peer::new)
    }

    /// Creates the quarantined stand-in for a replica that cannot be loaded or has lost its state.
    /// It lets the leader and PD replace the replica.
    pub(crate) fn stand_in(
        context: StoreContext<L>,
        state: RegionLocalState,
        me: metapb::Peer,
        what: String,
    ) -> Result<Self> {
        let group = RaftGroup::without_log(context, state, me, &RaftLocalState::default())?;

        let mut peer = Peer::new(group);
        peer.quarantine(what);
        Ok(peer)
    }

    fn new(group: RaftGroup<L>) -> Self {
        Peer {
            role: Role::default(),
            lease: Lease::new(group.context().config.lease()),
            vote_guard: VoteGuard::default(),
            membership: Membership::default(),
            hibernation: Hibernation::default(),
            proposals: Proposals::default(),
            leader_reads: LeaderReads::default(),
            follower_reads: FollowerReads::default(),
            log_writes: LogWrites::new(group.hard_state()),
            unapplied: Unapplied::default(),
            outbox: Outbox::default(),
            flow: Flow::default(),
            compaction: Compaction::default(),
            incoming_snapshot: IncomingSnapshot::default(),
            merge_preparation: MergePreparation::default(),
            merge_source: MergeSource::default(),
            merge_target: MergeTarget::default(),
            consistency: Consistency::default(),
            corrupt_data: CorruptData::default(),
            quarantine: Quarantine::default(),
            group,
        }
    }
}

/// Mixes the bits of a number into a pseudo-random value.
pub(crate) fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}
