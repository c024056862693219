//! What callers ask of a region, and how they hear what became of it.

use std::num::NonZeroU64;

use kvproto::metapb::Region;
use kvproto::raft_cmdpb::{AdminRequest, Request};
use kvproto::{errorpb, kvrpcpb};
use runtime::Instant;

/// The state of the region for which a command was made.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Envelope {
    /// The region, its peer and its epoch, as the caller knows them.
    pub ctx: kvrpcpb::Context,
    /// The term of the snapshot that a write was decided on.
    pub decided_in: Option<NonZeroU64>,
    /// It is part of a flashback.
    pub flashback: bool,
    /// Not begun after this moment.
    pub deadline: Option<Instant>,
}

/// Why something was refused, in the words of the protocol.
pub type Refusal = Box<errorpb::Error>;

/// What a command that was carried out has to tell.
#[derive(Clone, Debug, PartialEq)]
pub enum Done {
    /// Nothing more.
    Written,
    /// The region is different now: the parts into which it was cut, in the order of their keys, or itself.
    Regions(Vec<Region>),
}

/// The one who waits for a write. Dropped without [`finish`](Reply::finish), nobody will ever tell what became of it:
/// it may have taken place, or may still do so.
pub trait Reply: Send {
    /// It has its place in the log, behind everything that came before.
    fn proposed(&mut self) {}

    /// It is bound to be applied.
    fn committed(&mut self) {}

    /// It is applied, or was refused and will never be.
    fn finish(self: Box<Self>, outcome: Result<Done, Refusal>);

    /// This replica will never tell what became of it. But whoever sees the region's data here from now on, sees that, too:
    /// they were replaced by newer ones, or are not served until newer ones come.
    fn overtaken(self: Box<Self>) {}
}

/// Changes of a region's data, applied as one.
pub struct WriteCommand {
    /// For which state of the region.
    pub envelope: Envelope,
    /// Puts, deletions, and deletions of ranges.
    pub requests: Vec<Request>,
    /// It commits a transaction without locks having been written before.
    pub one_pc: bool,
    /// Who waits for it.
    pub reply: Box<dyn Reply>,
}

/// A change of the region itself.
pub struct AdminCommand {
    /// For which state of the region.
    pub envelope: Envelope,
    /// What is to change.
    pub request: AdminRequest,
    /// Who waits for it.
    pub reply: Box<dyn Reply>,
}

/// What a reader has to know of the region at the moment that it may look at the data.
#[derive(Clone, Debug, PartialEq)]
pub struct ReadView {
    /// The region as it is now.
    pub region: Region,
    /// The term in which it is led.
    pub term: u64,
    /// The last applied entry: another replica that has it, too, has all that this one has.
    pub applied: u64,
}

/// The one who waits for a read. Called on the thread that runs the region, at a moment at which the data holds every
/// write that was finished before the read began: the callee takes its snapshot then.
pub type ReadReply = Box<dyn FnOnce(Result<ReadView, Refusal>) + Send>;

/// A read of the region's data.
pub struct ReadCommand {
    /// For which state of the region.
    pub envelope: Envelope,
    /// The timestamp that it reads at; 0 when it has none. During a flashback only what is older can be read.
    pub start_ts: u64,
    /// Who waits for it.
    pub reply: ReadReply,
}
