//! The checks on a command before it is proposed or served, and their order.
//!
//! A proposed write must not be rejected at apply time, because the caller may already act on the
//! `proposed` callback. So while a change of the region's range is in flight, writes are held, and
//! they are checked again after it is applied. A new leader does not know what its predecessor
//! proposed until it has applied an entry of its own term. Until then it calls no early callbacks
//! and rejects admin commands.

use kv::region_error;
use kvproto_messages::raft_cmdpb::{AdminCmdType, AdminRequest, CmdType, Request};
use runtime::Instant;

use super::proposal_batch::{ENTRY_OVERHEAD_BYTES, size_in_entry};
use super::{Facts, Membership, Proposals, conf_change};
use crate::apply::{check_sst, check_write_request, split_region};
use crate::command::{
    AdminCommand, IngestCommand, ReadCommand, Rejection, RequestContext, WriteCommand,
};
use crate::epoch::EpochCheck;
use crate::rejections;
use crate::staged::Reservation;

type Checked = Result<(), Rejection>;

/// Everything that decides whether a leader admits a command at one moment.
pub(super) struct Admission<'a> {
    pub(super) facts: Facts<'a>,
    pub(super) proposals: &'a Proposals,
    /// Whether a split, a merge or a flashback command is being prepared or is in flight.
    pub(super) is_range_changing: bool,
    pub(super) now: Instant,
}

impl Admission<'_> {
    /// Also clamps an unbounded range to the region's end key.
    pub(super) fn check_write(&self, command: &mut WriteCommand) -> Checked {
        let region = self.facts.region;
        self.check_context(&command.request_ctx)?;
        check_not_merging(&self.facts)?;

        if !command.request_ctx.flashback {
            check_not_in_flashback(&self.facts)?;
        } else if !region.get_is_in_flashback() {
            return Err(region_error::flashback_not_prepared(region.get_id()).into());
        }

        for request in &mut command.requests {
            clamp_range(request, region.get_end_key());
            check_write_request(region, request)?;
        }

        let bytes = size_in_entry(&command.requests) + ENTRY_OVERHEAD_BYTES;
        if bytes > self.facts.config.entry_max_bytes {
            return Err(region_error::raft_entry_too_large(region.get_id(), bytes as u64).into());
        }
        Ok(())
    }

    pub(super) fn check_read(&self, read: &ReadCommand) -> Checked {
        self.check_context(&read.request_ctx)?;

        check_region_for_read(&self.facts, read)
    }

    /// Reserves the staged files of an admitted ingest.
    pub(super) fn check_ingest(&self, command: &IngestCommand) -> Result<Reservation, Rejection> {
        let facts = &self.facts;
        self.check_context(&command.request_ctx)?;
        check_not_merging(facts)?;
        check_not_in_flashback(facts)?;

        let Some(staged) = facts.meta.and_then(|meta| meta.staged_ssts()) else {
            return Err(facts.invalid("this store has no directory for staged SSTs"));
        };
        if command.ssts.is_empty() {
            return Err(facts.invalid("no SST to ingest"));
        }

        // An earlier leader may have proposed the same files.
        if !facts.has_own_entry_applied() || self.is_range_changing {
            let reason = "the region or its leader is changing";
            return Err(region_error::server_is_busy(reason).into());
        }

        let ids = command.ssts.iter().map(|sst| check_sst(facts.region, sst));
        staged.reserve(ids.collect::<Result<_, _>>()?)
    }

    pub(super) fn check_admin(&self, command: &AdminCommand, membership: &Membership) -> Checked {
        let kind = command.request.get_cmd_type();
        self.check_admin_context(&command.request_ctx, kind)?;

        let is_allowed_in_flashback = matches!(
            kind,
            AdminCmdType::CompactLog
                | AdminCmdType::PrepareFlashback
                | AdminCmdType::FinishFlashback
        );
        if is_allowed_in_flashback {
            return Ok(());
        }
        check_not_in_flashback(&self.facts)?;

        self.check_region_change(&command.request, membership)
            .map_err(|reason| self.facts.invalid(reason))
    }

    fn check_region_change(
        &self,
        request: &AdminRequest,
        membership: &Membership,
    ) -> Result<(), String> {
        let changes = match request.get_cmd_type() {
            AdminCmdType::BatchSplit => {
                return split_region(self.facts.region, request.get_splits()).map(drop);
            }
            AdminCmdType::ChangePeer => std::slice::from_ref(request.get_change_peer()),
            AdminCmdType::ChangePeerV2 => request.get_change_peer_v2().get_changes(),
            other => return Err(format!("{other:?} is not supported")),
        };

        conf_change::check(&self.facts, membership, changes)
    }

    /// Returns whether the store itself may propose an admin command, for the current epoch.
    pub(super) fn admits_own(&self, request: &AdminRequest) -> bool {
        let context = RequestContext {
            ctx: self.facts.request_context(),
            ..RequestContext::default()
        };

        self.check_admin_context(&context, request.get_cmd_type())
            .is_ok()
    }

    /// Runs the checks that all admin commands have in common.
    pub(super) fn check_admin_context(
        &self,
        context: &RequestContext,
        kind: AdminCmdType,
    ) -> Checked {
        let facts = &self.facts;
        self.check_deadline(context)?;

        let state = facts.peer_state();
        state.check_peer(&context.ctx).map_err(rejections::of)?;
        state.check_leader().map_err(rejections::of)?;

        let epoch = context.ctx.get_region_epoch();
        let epoch_check = EpochCheck::by(kind);
        if !epoch_check.holds(epoch, facts.region) {
            let current = vec![facts.region.clone()];
            return Err(region_error::epoch_not_match(Some(epoch), current).into());
        }

        if !facts.has_own_entry_applied() {
            return Err(facts.invalid("the leader has not applied an entry of its term yet"));
        }

        let depends_on_epoch = epoch_check.version || epoch_check.conf_ver;
        if self.is_range_changing && depends_on_epoch {
            return Err(facts.invalid("a split, merge or flashback command is in flight"));
        }

        match kind {
            AdminCmdType::RollbackMerge => Ok(()),
            _ => check_not_merging(facts),
        }
    }

    /// Runs the checks that reads and writes have in common.
    fn check_context(&self, context: &RequestContext) -> Checked {
        self.check_deadline(context)?;

        let state = self.facts.peer_state();
        state.check_context(&context.ctx).map_err(rejections::of)?;

        let is_stale =
            |term| term != self.facts.term || self.proposals.undetermined_in(term).is_some();
        match context.decided_in {
            Some(term) if is_stale(term.get()) => Err(region_error::stale_command().into()),
            _ => Ok(()),
        }
    }

    fn check_deadline(&self, context: &RequestContext) -> Checked {
        match context.deadline {
            Some(deadline) if deadline <= self.now => {
                Err(region_error::server_is_busy("deadline is exceeded").into())
            }
            _ => Ok(()),
        }
    }
}

/// Checks a read against the region's state. This is repeated when the read is served, because the
/// region may have been split while the read waited.
pub(super) fn check_region_for_read(facts: &Facts<'_>, read: &ReadCommand) -> Checked {
    let state = facts.peer_state();
    state
        .check_state(&read.request_ctx.ctx)
        .map_err(rejections::of)?;
    check_not_merging(facts)?;

    // A flashback admits its own reads, and those of the past that it does not change.
    let flashback_ts = facts.region.get_flashback_start_ts();
    let is_before_flashback = read.start_ts != 0 && read.start_ts < flashback_ts;
    if read.request_ctx.flashback || is_before_flashback {
        return Ok(());
    }
    check_not_in_flashback(facts)
}

/// The source of a merge serves nothing: its target may already own the range elsewhere.
fn check_not_merging(facts: &Facts<'_>) -> Checked {
    match facts.is_merging() {
        true => Err(region_error::proposal_in_merging_mode(facts.region_id()).into()),
        false => Ok(()),
    }
}

fn check_not_in_flashback(facts: &Facts<'_>) -> Checked {
    let start_ts = facts.region.get_flashback_start_ts();

    match facts.region.get_is_in_flashback() {
        true => Err(region_error::flashback_in_progress(facts.region_id(), start_ts).into()),
        false => Ok(()),
    }
}

fn clamp_range(request: &mut Request, region_end_key: &[u8]) {
    if request.get_cmd_type() == CmdType::DeleteRange
        && request.get_delete_range().get_end_key().is_empty()
    {
        let range = request.mut_delete_range();
        range.set_end_key(region_end_key.to_vec());
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;
    use crate::peer::facts::fixture::{Calls, Fixture, TERM, context, second};

    fn admission<'a>(facts: Facts<'a>, proposals: &'a Proposals) -> Admission<'a> {
        Admission {
            facts,
            proposals,
            is_range_changing: false,
            now: second(0),
        }
    }

    #[test]
    fn write_that_rests_on_a_snapshot_of_another_term_is_stale() {
        let fixture = Fixture::new();
        let proposals = Proposals::default();
        let admission = admission(fixture.leader(), &proposals);

        let mut write = WriteCommand {
            request_ctx: context(&admission.facts),
            requests: Vec::new(),
            one_pc: false,
            reply: Calls::default().reply("write"),
        };
        write.request_ctx.decided_in = NonZeroU64::new(TERM);
        assert_eq!(admission.check_write(&mut write), Ok(()));

        write.request_ctx.decided_in = NonZeroU64::new(TERM - 1);
        let error = admission.check_write(&mut write).unwrap_err();
        assert!(error.has_stale_command());
    }

    #[test]
    fn changing_or_merging_region_admits_few_admin_commands() {
        let fixture = Fixture::new();
        let proposals = Proposals::default();
        let admitted = |admission: &Admission<'_>| {
            let kinds = [
                AdminCmdType::CompactLog,
                AdminCmdType::BatchSplit,
                AdminCmdType::ChangePeer,
                AdminCmdType::RollbackMerge,
            ];
            let context = context(&admission.facts);
            kinds.map(|kind| admission.check_admin_context(&context, kind).is_ok())
        };

        let mut admission = admission(fixture.leader(), &proposals);
        assert_eq!(admitted(&admission), [true; 4]);

        admission.is_range_changing = true;
        assert_eq!(admitted(&admission), [true, false, false, false]);

        admission.is_range_changing = false;
        admission.facts.prepare_merge_index = Some(50);
        assert_eq!(admitted(&admission), [false, false, false, true]);
    }

    #[test]
    fn flashback_admits_only_reads_before_its_start() {
        let mut fixture = Fixture::new();
        fixture.region_mut().set_is_in_flashback(true);
        fixture.region_mut().set_flashback_start_ts(50);
        let facts = fixture.leader();

        for (start_ts, is_admitted) in [(0, false), (49, true), (50, false)] {
            let mut read = Calls::default().read("read", &facts);
            read.start_ts = start_ts;

            let checked = check_region_for_read(&facts, &read);
            assert_eq!(checked.is_ok(), is_admitted, "at {start_ts}");
        }
    }
}
