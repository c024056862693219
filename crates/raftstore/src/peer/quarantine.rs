//! The quarantine of a peer whose log or data cannot be trusted.
//!
//! 1. The peer ends its lease, steps down, and takes no further part in Raft. It may have forgotten
//!    votes and acknowledged entries, so it cannot be repaired under its peer id.
//! 2. It keeps notifying the other peers. The leader then reports it to PD as down, and its store
//!    reports the region as damaged.
//! 3. PD removes the peer and adds a new one. The removal needs a quorum of the other peers, so the
//!    data stays on disk for as long as it may be the last copy.

use raft_log_engine::RaftLog;

use super::{Notice, Outbox, Peer};
use crate::old_copy::LOST_WRITES;
use crate::output::{Event, Output};

pub(super) struct Quarantine {
    /// The description of the corruption, until `Event::Corrupt` has reported it.
    unreported: Option<String>,
    /// Loading the peer would not find the corruption, and the region state does not record it yet.
    needs_mark: bool,
    /// The peer has committed entries that its leader lacks: see [`crate::old_copy`].
    has_lost_writes: bool,
    ticks: usize,
}

impl<L: RaftLog> Peer<L> {
    /// Returns whether the peer is corrupt and waits to be replaced.
    pub fn is_quarantined(&self) -> bool {
        self.quarantine.is_some()
    }

    /// Returns whether the peer only stands in for a replica that has no usable state.
    pub(crate) fn is_stand_in(&self) -> bool {
        self.is_quarantined() && self.apply.applied().index == 0
    }

    /// Stops the peer at once. The next round reports it.
    pub(crate) fn quarantine(&mut self, what: String) {
        if self.is_quarantined() {
            return;
        }
        self.quarantine = Some(Box::new(Quarantine {
            unreported: Some(what),
            needs_mark: false,
            has_lost_writes: false,
            ticks: 0,
        }));
        self.fail_pending_requests();
        let term = self.term();
        self.raft.raft.become_follower(term, raft::INVALID_ID);
        self.end_leader_work();
        self.outbox = Outbox::default();
        self.incoming = Default::default();
    }

    /// Quarantines a peer whose data differs from that of the other replicas.
    pub(super) fn quarantine_diverged(&mut self, what: String) {
        self.quarantine(what);
        self.quarantine
            .iter_mut()
            .for_each(|it| it.needs_mark = true);
    }

    /// Quarantines a peer whose committed entry at `index` the leader does not have.
    pub(super) fn quarantine_with_lost_writes(&mut self, index: u64) {
        self.quarantine_diverged(format!(
            "{LOST_WRITES}: the leader lacks committed entry {index}, so this replica is kept; another store may have been restored from an old copy"
        ));
        if let Some(quarantine) = &mut self.quarantine {
            quarantine.has_lost_writes = true;
        }
    }

    /// Returns whether the peer has found since its start that the leader lacks committed entries.
    pub(crate) fn has_lost_writes(&self) -> bool {
        self.quarantine
            .as_ref()
            .is_some_and(|quarantine| quarantine.has_lost_writes)
    }

    /// Returns whether the quarantine must be persisted now: no apply task would overwrite it.
    pub(crate) fn needs_quarantine_mark(&self) -> bool {
        self.quarantine.as_ref().is_some_and(|it| it.needs_mark) && !self.is_applying()
    }

    pub(crate) fn quarantine_marked(&mut self) {
        self.quarantine
            .iter_mut()
            .for_each(|it| it.needs_mark = false);
    }

    pub(super) fn announce_quarantine(&mut self, output: &mut Output) {
        let Some(what) = self.quarantine.as_mut().and_then(|it| it.unreported.take()) else {
            return;
        };
        let region_id = self.region().get_id();
        tracing::error!(
            region_id,
            error = what,
            "region is corrupt and does not serve; PD replaces this replica if the others have a quorum"
        );
        output.events.push(Event::Corrupt { region_id, what });
        if let Some(led) = self.role.led.take() {
            self.release_followers(led, output);
        }
        self.notify_other_peers();
    }

    pub(super) fn tick_quarantine(&mut self) {
        let interval = self.context.config.heartbeat_ticks;
        let is_due = self.quarantine.as_mut().is_some_and(|it| {
            it.ticks += 1;
            it.ticks.is_multiple_of(interval)
        });
        if is_due {
            self.notify_other_peers();
        }
    }

    /// Once this peer is removed, the others respond with a tombstone message.
    fn notify_other_peers(&mut self) {
        for other in self.known_peers() {
            self.send_notice(&other, Notice::Quarantined);
        }
    }
}
