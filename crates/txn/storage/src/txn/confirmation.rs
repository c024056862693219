//! Decides which timestamp PD must have reached for a command, and when the command waits for that.
//!
//! See `docs/adr/0026-verified-time.md`.

use concurrency_manager::{ConcurrencyManager, LockGuard, TsOrigin};
use txn_types::TimeStamp;

use super::command::WriteCommand;

/// A command's wait for PD.
pub(super) enum Confirmation {
    Needless,
    /// A wrong timestamp would harm another client than its sender.
    BeforeWrite(TimeStamp, TsOrigin),
    /// A client commits at its own timestamp. The wait overlaps the replication.
    BeforeResponse(TimeStamp),
}

/// What the write of a command does.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Effect {
    /// It is an async commit or a 1PC, for which the store has chosen this timestamp.
    CommitsAt(TimeStamp),
    /// It commits at the timestamp in the request.
    Commits,
    Other,
}

impl Effect {
    pub(super) fn of(memory_locks: &[LockGuard], committed: &[(TimeStamp, TimeStamp)]) -> Effect {
        match memory_locks.iter().map(LockGuard::min_commit_ts).max() {
            Some(commit_ts) => Effect::CommitsAt(commit_ts),
            None if committed.is_empty() => Effect::Other,
            None => Effect::Commits,
        }
    }
}

/// What the decision needs of a request.
#[derive(Clone, Copy)]
pub(super) struct Claim {
    /// The sender claims that PD has allocated this timestamp.
    pub(super) ts: TimeStamp,
    is_prewrite: bool,
}

impl Claim {
    pub(super) fn of(command: &impl WriteCommand) -> Claim {
        Claim {
            ts: command.newest_ts(),
            is_prewrite: command.begins().is_some(),
        }
    }

    pub(super) fn confirmation(self, effect: Effect, manager: &ConcurrencyManager) -> Confirmation {
        let ts = match effect {
            // The commit of a 2PC is a request of its own.
            Effect::Other if self.is_prewrite => return Confirmation::Needless,
            // PD's next timestamp may equal that of the commit.
            Effect::CommitsAt(commit_ts) => commit_ts.prev(),
            Effect::Commits | Effect::Other => self.ts,
        };

        if manager.tso_view().is_none_or(|view| view.has_reached(ts)) {
            Confirmation::Needless
        } else if ts > self.ts {
            Confirmation::BeforeWrite(ts, TsOrigin::MaxTs)
        } else if effect == Effect::Other {
            Confirmation::BeforeWrite(ts, TsOrigin::Request)
        } else {
            Confirmation::BeforeResponse(ts)
        }
    }
}

/// Returns the timestamp that PD must have allocated before a commit at `commit_ts`, which is zero
/// if the request names none.
pub(super) fn ts_before(commit_ts: TimeStamp) -> TimeStamp {
    commit_ts.into_inner().saturating_sub(1).into()
}
