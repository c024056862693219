//! SST ingest on a peer: the proposal, and a replica that cannot apply the entry.
//!
//! The client stages a copy of each file on every replica, and the entry only names the files. A
//! replica without a copy can neither reject the entry, which the others accept, nor skip it. It
//! stops applying, steps down, and requests a snapshot. The leader had the files when it proposed,
//! so at least one replica can apply the entry.

use super::Facts;
use crate::SstId;
use crate::command::{Done, Rejection, Reply};
use crate::staged::Reservation;

/// Keeps the files reserved until the outcome is known. It calls no early callbacks, because a conf
/// change in flight can still cause a rejection.
pub(super) struct IngestReply {
    reply: Box<dyn Reply>,
    reservation: Reservation,
}

impl IngestReply {
    pub(super) fn wrap(reply: Box<dyn Reply>, reservation: Reservation) -> Box<dyn Reply> {
        Box::new(IngestReply { reply, reservation })
    }
}

impl Reply for IngestReply {
    fn finish(self: Box<Self>, outcome: Result<Done, Rejection>) {
        drop(self.reservation);
        self.reply.finish(outcome);
    }

    fn needs_outcome(&self) -> bool {
        true
    }
}

/// Deletes the staged files of an ingest whose apply state is synced.
pub(super) fn remove_staged(facts: &Facts<'_>, ids: &[SstId]) {
    if let Some(staged) = facts.meta.and_then(|meta| meta.staged_ssts()) {
        ids.iter().for_each(|id| staged.remove(id));
    }
}
