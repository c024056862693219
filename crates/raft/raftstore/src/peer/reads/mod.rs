//! The linearizable reads that wait on a peer. A lease read does not wait, and never gets here.

mod follower;
mod leader;

pub(super) use follower::FollowerReads;
pub(super) use leader::LeaderReads;

use super::{Facts, admission};
use crate::command::ReadCommand;

/// Serves a read whose read index is applied, unless the region has changed while it waited.
fn serve(facts: &Facts<'_>, read: ReadCommand) {
    let checked = admission::check_region_for_read(facts, &read);

    (read.reply)(checked.map(|()| facts.read_view()));
}
