//! Validates requests to prepare and finish a flashback, and turns them into admin commands.
//!
//! Clients retry these requests, and a delayed duplicate must not start a flashback that no client
//! will finish. The store therefore remembers the newest finished flashback. It keeps that in
//! memory only, so it is lost on a restart and unknown to a leader on another store.

use std::sync::Arc;

use futures::channel::oneshot;
use kv::{Result, region_error};
use kvproto::kvrpcpb;
use kvproto::metapb::Region;
use kvproto::raft_cmdpb::{AdminCmdType, AdminRequest};
use raftstore::{Done, Rejection, Reply};
use txn_types::TimeStamp;

use crate::regions::Regions;

/// A change of a region's flashback state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    Begin(TimeStamp),
    Finish(TimeStamp),
}

pub(crate) struct FlashbackCommand {
    pub(crate) ctx: kvrpcpb::Context,
    pub(crate) change: Change,
    pub(crate) responder: oneshot::Sender<Result<()>>,
}

impl FlashbackCommand {
    pub(crate) fn reject(self, error: Rejection) {
        drop(self.responder.send(Err(error.into())));
    }
}

/// Returns the admin request to propose, or `None` if the change is already in effect. `finished`
/// is the `start_ts` of the newest finished flashback.
pub(crate) fn request(
    region: &Region,
    change: Change,
    finished: TimeStamp,
) -> std::result::Result<Option<AdminRequest>, Rejection> {
    let now = match region.get_is_in_flashback() {
        true => TimeStamp::new(region.get_flashback_start_ts()),
        false => TimeStamp::zero(),
    };
    let in_progress = || region_error::flashback_in_progress(region.get_id(), now.into_inner());
    let mut request = AdminRequest::default();
    match change {
        Change::Begin(start_ts) if start_ts < now => return Err(in_progress().into()),
        // Another region of this store may have finished the same flashback.
        Change::Begin(start_ts) if start_ts == now => return Ok(None),
        Change::Begin(start_ts) if start_ts <= finished => {
            return Err(region_error::flashback_not_prepared(region.get_id()).into());
        }
        Change::Begin(start_ts) => {
            request.set_cmd_type(AdminCmdType::PrepareFlashback);
            let prepare = request.mut_prepare_flashback();
            prepare.set_start_ts(start_ts.into_inner());
        }
        Change::Finish(_) if now.is_zero() => return Ok(None),
        Change::Finish(start_ts) if start_ts != now => return Err(in_progress().into()),
        Change::Finish(_) => request.set_cmd_type(AdminCmdType::FinishFlashback),
    }
    Ok(Some(request))
}

/// The reply channel of a flashback admin command.
pub(crate) struct FlashbackReply {
    pub(crate) regions: Arc<Regions>,
    pub(crate) change: Change,
    pub(crate) responder: oneshot::Sender<Result<()>>,
}

impl Reply for FlashbackReply {
    fn finish(self: Box<Self>, outcome: std::result::Result<Done, Rejection>) {
        if let (Ok(_), Change::Finish(start_ts)) = (&outcome, self.change) {
            self.regions.finish_flashback(start_ts);
        }
        drop(self.responder.send(outcome.map(drop).map_err(Into::into)));
    }
}
