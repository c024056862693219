//! The commands that callers send to a region, and the callbacks that receive their results.

use std::num::NonZeroU64;

use kvproto_messages::import_sstpb::SSTMeta;
use kvproto_messages::metapb::Region;
use kvproto_messages::raft_cmdpb::{AdminRequest, Request};
use kvproto_messages::{errorpb, kvrpcpb};
use runtime::Instant;

/// The request context: the state of the region for which a command was built.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RequestContext {
    /// The region, peer and epoch, as the caller knows them.
    pub ctx: kvrpcpb::Context,
    /// The term of the engine snapshot on which a write is based.
    pub decided_in: Option<NonZeroU64>,
    /// Whether the command is part of a flashback.
    pub flashback: bool,
    /// The command is not started after this instant.
    pub deadline: Option<Instant>,
}

/// The region error with which a command was rejected.
pub type Rejection = Box<errorpb::Error>;

/// The result of an applied command.
#[derive(Clone, Debug, PartialEq)]
pub enum Done {
    /// The command has no further result.
    Written,
    /// The region changed. Holds the regions that result from a split in key order, or else the
    /// region itself.
    Regions(Vec<Region>),
}

/// The callback of a write. If it is dropped without [`finish`](Reply::finish), the outcome is
/// undetermined: the write may have been applied, or may be applied later.
pub trait Reply: Send {
    /// Called when the write is appended to the log, after all earlier proposals.
    fn proposed(&mut self) {}

    /// Called when the write is committed and certain to be applied.
    fn committed(&mut self) {}

    /// Called when the write is applied, or is rejected and will never be applied.
    fn finish(self: Box<Self>, outcome: Result<Done, Rejection>);

    /// Called when this peer will never learn the outcome. Any later read on this store reflects
    /// it: the region's data was replaced by newer data, or is not served until newer data arrives.
    fn overtaken(self: Box<Self>) {}

    /// Returns whether the write is based on a snapshot. Its caller then keeps readers out until it
    /// knows the outcome, so it waits while the disk is full instead of failing as undetermined.
    fn needs_outcome(&self) -> bool {
        false
    }
}

/// Writes to a region's data, applied atomically.
pub struct WriteCommand {
    /// The request context.
    pub request_ctx: RequestContext,
    /// The `Put`, `Delete` and `DeleteRange` requests.
    pub requests: Vec<Request>,
    /// Whether this is a one-phase commit (1PC), with no locks written before it.
    pub one_pc: bool,
    /// The callback that receives the result.
    pub reply: Box<dyn Reply>,
}

/// The ingest of SSTs that are staged on every replica of a region.
pub struct IngestCommand {
    /// The request context.
    pub request_ctx: RequestContext,
    /// The files. Of those with the same key, the last one wins.
    pub ssts: Vec<SSTMeta>,
    /// The callback that receives the result.
    pub reply: Box<dyn Reply>,
}

/// An admin command, such as a split or a conf change.
pub struct AdminCommand {
    /// The request context.
    pub request_ctx: RequestContext,
    /// The requested change.
    pub request: AdminRequest,
    /// The callback that receives the result.
    pub reply: Box<dyn Reply>,
}

/// The state of a region at the moment when a read may be served.
#[derive(Clone, Debug, PartialEq)]
pub struct ReadView {
    /// The current region metadata.
    pub region: Region,
    /// The leader's term.
    pub term: u64,
    /// The applied index. A replica that has reached it has all the data of this one.
    pub applied: u64,
}

/// The callback of a read. It is called on the thread that runs the region, when the engine holds
/// every write that finished before the read began. The callback takes its engine snapshot then.
pub type ReadReply = Box<dyn FnOnce(Result<ReadView, Rejection>) + Send>;

/// A linearizable read of a region's data.
pub struct ReadCommand {
    /// The request context.
    pub request_ctx: RequestContext,
    /// The read timestamp, or 0 if there is none. During a flashback only older timestamps can be
    /// read.
    pub start_ts: u64,
    /// The callback that receives the result.
    pub reply: ReadReply,
}

/// A linearizable read that any replica can serve. A follower asks the leader for a read index.
pub struct FollowerRead {
    /// The read.
    pub read: ReadCommand,
    /// The encoded key ranges in which the leader checks its memory locks, if the read has a
    /// timestamp. None stands for the whole region.
    pub ranges: Vec<kvrpcpb::KeyRange>,
    /// Called instead of the read's callback if such a lock blocks the read.
    pub locked: Box<dyn FnOnce(kvrpcpb::LockInfo) + Send>,
}
