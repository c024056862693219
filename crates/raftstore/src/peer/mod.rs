//! One peer of one region: its raft-rs node, and the parts that each own one piece of its state.
//!
//! A peer has no thread, reads no clock, and does I/O only through the engine and the log that a
//! round passes to it. [`run`](crate::round::run) drives it through Ready rounds:
//!
//! 1. The peer takes messages, commands and ticks. They change only its in-memory state.
//! 2. `begin_round` proposes the batched writes and adds the `Ready`'s entries and hard state to a
//!    log batch shared with other peers (`ready`). A leader's entries can already be sent to its
//!    followers (`early_send`).
//! 3. The batch is synced, in the round or on another thread. Votes and append responses wait for
//!    that, and so does the persisted index of raft-rs. Further rounds need not.
//! 4. The committed entries that are persisted here are applied, in the round or on another thread
//!    (`async_apply`). That write need not be synced, because the log has the entries.
//! 5. `end_round` calls the write callbacks, serves pending reads and releases the messages
//!    (`applied`).

mod applied;
mod async_apply;
mod compaction;
mod conf_change;
mod consistency;
mod corrupt_data;
mod early_send;
mod flow;
mod follower_read;
mod hibernate;
mod ingest;
mod invariants;
mod liveness_tag;
mod load;
mod membership;
mod merge;
mod messages;
mod notice;
mod proposal_batch;
mod proposals;
mod propose;
mod quarantine;
mod read_context;
mod read_index;
mod ready;
mod recovery;
mod region_heartbeat;
mod restore;
mod role;
mod send_snapshot;
mod sending;
mod stall;
mod status;
mod transfer;
mod vote_guard;

use std::path::PathBuf;
use std::sync::Arc;

use kvproto::{kvrpcpb, metapb};
use raft::{RawNode, StateRole};
use raft_log_engine::RaftLog;

use crate::apply::Apply;
use crate::lease::Lease;
use crate::log::RegionLog;
use crate::{Config, Feature, SharedAppliedIndex, SharedLease, StoreMeta, members, rejections};
pub(crate) use async_apply::ApplyTasks;
use async_apply::Unapplied;
use compaction::LogSize;
use consistency::Consistency;
pub use consistency::{ConsistencyReply, ConsistencyReport};
use corrupt_data::CorruptData;
use flow::Flow;
use hibernate::IdleState;
pub(crate) use liveness_tag::LivenessTag;
use membership::Membership;
use merge::Merge;
pub use merge::TakeLocks;
pub(crate) use messages::{is_from_leader, is_initial};
pub(crate) use notice::Notice;
use proposals::Proposals;
use quarantine::Quarantine;
use read_index::Reads;
use ready::LogWrites;
pub use recovery::ReplicaReport;
use restore::IncomingSnapshot;
use role::RoleState;
pub(crate) use send_snapshot::approximate_size;
use sending::Outbox;
pub(crate) use sending::extra_message;
pub use status::{LeaderProgress, MemberStatus, PeerStatus, ReplicaProgress};
use vote_guard::Support;
pub(crate) use vote_guard::{is_transfer_vote, tagged_message};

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
}

impl<L> StoreContext<L> {
    pub(crate) fn restore_dir(&self, region_id: u64) -> PathBuf {
        self.snapshots.join(region_id.to_string())
    }
}

/// One replica of a region: a raft-rs node with its proposals, reads, lease and apply state.
pub struct Peer<L: RaftLog> {
    context: StoreContext<L>,
    me: metapb::Peer,
    raft: RawNode<RegionLog<L>>,
    apply: Apply,
    lease: Lease,
    proposals: Proposals,
    reads: Reads,
    membership: Membership,
    role: RoleState,
    log_writes: LogWrites,
    log_size: LogSize,
    unapplied: Unapplied,
    outbox: Outbox,
    flow: Flow,
    incoming: IncomingSnapshot,
    support: Support,
    idle: IdleState,
    /// `None` until the first consistency check.
    consistency: Option<Box<Consistency>>,
    /// `None` until a replica of the region reports a corrupt SST.
    corrupt_data: Option<Box<CorruptData>>,
    /// `None` until the first merge.
    merge: Option<Box<Merge>>,
    quarantine: Option<Box<Quarantine>>,
}

impl<L: RaftLog> Peer<L> {
    /// Returns the region metadata as of the applied index.
    pub fn region(&self) -> &metapb::Region {
        self.apply.region()
    }

    /// Returns this peer's id, store and role.
    pub fn me(&self) -> &metapb::Peer {
        &self.me
    }

    /// Returns a request context that matches the local region state, for the store's own requests.
    pub fn request_context(&self) -> kvrpcpb::Context {
        let region = self.region();
        let mut ctx = kvrpcpb::Context::default();
        ctx.set_region_id(region.get_id());
        ctx.set_region_epoch(region.get_region_epoch().clone());
        ctx.set_peer(self.me.clone());
        ctx
    }

    /// Checks the context of a request to the leader against the local region state.
    pub fn check(&self, ctx: &kvrpcpb::Context) -> std::result::Result<(), crate::Rejection> {
        self.state().check_context(ctx).map_err(rejections::of)
    }

    /// Returns whether the peer has the region's data. A peer created by a message waits for a
    /// snapshot.
    pub fn is_initialized(&self) -> bool {
        !self.region().get_peers().is_empty()
    }

    /// Returns whether this peer is the leader.
    pub fn is_leader(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }

    /// Returns the current term.
    pub fn term(&self) -> u64 {
        self.raft.raft.term
    }

    /// Returns the Raft role, for diagnostics.
    pub fn role(&self) -> StateRole {
        self.raft.raft.state
    }

    /// Returns the region's leader, if this peer knows it.
    pub fn leader(&self) -> Option<&metapb::Peer> {
        members::by_id(self.region(), self.raft.raft.leader_id)
    }

    /// Returns the index and term of the last applied entry.
    pub fn applied(&self) -> (u64, u64) {
        let applied = self.apply.applied();
        (applied.index, applied.term)
    }

    /// Returns the first and the last log index. The last is below the first if the log is empty.
    pub fn log_span(&self) -> (u64, u64) {
        let log = self.raft.store();
        (log.truncated().index + 1, log.last().index)
    }

    /// Returns the lease, for readers on other threads.
    pub fn lease(&self) -> SharedLease {
        self.lease.shared()
    }

    /// Returns the applied index for readers on other threads. It is valid until the region
    /// metadata changes.
    pub fn shared_applied_index(&self) -> SharedAppliedIndex {
        self.reads.applied.clone()
    }

    /// Returns the state shared with the other peers of the store, if a store runs this peer.
    fn meta(&self) -> Option<&StoreMeta> {
        self.apply.meta.as_deref()
    }

    fn supports(&self, feature: Feature) -> bool {
        self.meta().is_some_and(|meta| meta.supports(feature))
    }

    /// Returns whether this peer is leader and has applied an entry of its term. Only then has it
    /// applied everything that earlier leaders committed.
    fn has_own_entry_applied(&self) -> bool {
        self.is_leader() && self.apply.applied().term == self.term()
    }

    /// Returns whether this peer cannot apply its log, and waits for a snapshot.
    fn has_given_up_log(&self) -> bool {
        self.has_lost_merge_source() || self.lacks_sst()
    }

    /// Returns whether this peer was elected but cannot serve yet.
    pub(crate) fn is_unready_leader(&self) -> bool {
        self.is_leader() && !self.has_own_entry_applied()
    }
}

/// Mixes the bits of a number into a pseudo-random value.
pub(crate) fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}
