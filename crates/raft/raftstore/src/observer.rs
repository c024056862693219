//! The hook through which other components follow the commands that regions apply.

use std::sync::Arc;

use kvproto_messages::metapb::Region;
use kvproto_messages::raft_cmdpb::RaftCmdRequest;

/// A command that has taken effect in a region.
#[derive(Debug)]
pub struct AppliedCommand<'a> {
    /// The region metadata after the batch of entries that contains the command.
    pub region: &'a Region,
    /// The index of the command's entry.
    pub index: u64,
    /// The term of the command's entry.
    pub term: u64,
    /// The data writes or the admin command.
    pub command: &'a RaftCmdRequest,
    /// The same command, for an observer that keeps it.
    pub shared_command: &'a Arc<RaftCmdRequest>,
}

/// Receives the commands that the peers of a store apply, leaders and followers alike.
///
/// Rejected commands, conf changes and the data of a restored snapshot are not reported. A crash
/// can lose the unsynced effects of a command, which is then applied and reported again.
pub trait ApplyObserver: Send + Sync {
    /// Called in the order of each region's log, after the engine write and before the response to
    /// the client. It runs on a Raft thread, so it must not block.
    fn applied(&self, command: &AppliedCommand<'_>);
}
