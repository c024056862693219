//! What the caller of a store plugs into it. The hooks are fixed when the store is opened.

use std::sync::Arc;

use kv::space::DestroyQueue;
use kvproto_messages::kvrpcpb::LockInfo;
use runtime::Instant;

use crate::observer::ApplyObserver;
use crate::staged::StagedSsts;

/// The hooks that all shards of a store share. By default it has none.
#[derive(Clone, Default)]
pub struct StoreHooks {
    /// Receives the commands that the regions apply.
    pub observer: Option<Arc<dyn ApplyObserver>>,
    /// The check that precedes the read index for a follower. A store that runs transactions needs
    /// one.
    pub lock_checker: Option<Arc<dyn ReadLockChecker>>,
    /// Without it, a leader renews its term at once.
    pub term_renewal: Option<TermRenewalHook>,
    /// Runs before the store writes the state of a merge.
    pub merge: Option<MergeHook>,
    /// The SSTs that clients stage. Without them the store cannot ingest.
    pub staged_ssts: Option<Arc<StagedSsts>>,
    /// Receives the ranges that the entries of any replica delete, and frees their space.
    pub destroy_queue: Option<Arc<DestroyQueue>>,
    /// Without it, the leases assume that the store's clock never stands still.
    pub last_clock_jump: Option<ClockJumpHook>,
}

/// Returns [`runtime::Clock::last_jump`] of the clock whose times the store is given.
pub type ClockJumpHook = Arc<dyn Fn() -> Option<Instant> + Send + Sync>;

/// Takes the ids of a region and of its leader, which needs a new term.
///
/// The caller of the store writes the state that would end with the term, and then transfers the
/// leadership to that same peer. The hook runs on a Raft thread, at every tick until then.
pub type TermRenewalHook = Arc<dyn Fn(u64, u64) + Send + Sync>;

/// Runs before a store writes the state of a merge, which versions without merges would misread. An
/// error stops the store like a failed write.
pub type MergeHook = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;

/// Prepares the leader's store for a follower read.
pub trait ReadLockChecker: Send + Sync {
    /// Raises `max_ts` to `start_ts`. Returns `false` if the timestamp is invalid.
    fn raise_max_ts(&self, start_ts: u64) -> bool;

    /// Returns a memory lock in the encoded range `[start, end)` that blocks a read at `start_ts`.
    /// An empty end is unbounded. It runs on a Raft thread, so it must not block.
    fn blocking_lock(&self, start_ts: u64, start: &[u8], end: &[u8]) -> Option<LockInfo>;
}
