//! The invariants of a peer between two rounds, for tests and the simulator.

use std::collections::BTreeSet;

use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Peer;
use crate::members;

impl<L: RaftLog> Peer<L> {
    /// Panics if the state of the peer is inconsistent. Passes the bytes that the peer has charged
    /// to `charged`, with the id of the store that they were sent to.
    pub(crate) fn check_invariants(&self, now: Instant, charged: impl FnMut(u64, u64)) {
        self.flow.charged(charged);
        let (raft, id) = (&self.raft.raft, self.region().get_id());
        assert!(
            self.is_leader() || !self.lease.holds(now),
            "region {id} has a lease without being leader"
        );
        if self.is_quarantined() {
            assert!(!self.is_leader(), "region {id} leads in quarantine");
            assert!(self.reads.is_empty(), "region {id} reads in quarantine");
            return;
        }
        if self.is_restoring() || raft.snap().is_some() {
            return;
        }
        let (log, store) = (&raft.raft_log, self.raft.store());
        let applied = self.apply.applied().index;
        let indexes = [
            store.truncated().index,
            applied,
            log.committed,
            log.last_index(),
        ];
        assert!(
            indexes.is_sorted(),
            "region {id} has the truncated, applied, commit and last index {indexes:?}"
        );
        assert!(
            applied <= log.persisted && log.persisted < store.first_unpersisted(),
            "region {id} has applied {applied} and persisted {}, but the log lacks {}",
            log.persisted,
            store.first_unpersisted()
        );
        assert!(
            self.is_writing_log() || store.first_unpersisted() == store.last().index + 1,
            "region {id} has unpersisted entries without a pending write"
        );
        assert_eq!(
            store.truncated().index,
            self.apply.progress().get_truncated_state().get_index(),
            "region {id} has two truncated indexes"
        );
        assert!(
            self.proposals.changing.is_none() || !self.lease.holds(now),
            "region {id} has a lease while its range changes"
        );
        let voters: BTreeSet<u64> = members::voters(self.region())
            .into_iter()
            .flatten()
            .collect();
        let in_raft: BTreeSet<u64> = raft.prs().conf().voters().ids().iter().collect();
        assert_eq!(voters, in_raft, "region {id} and raft-rs have other voters");
        assert!(
            !self.is_initialized()
                || members::by_id(self.region(), self.me.get_id()) == Some(&self.me),
            "region {id} does not list its local peer"
        );
    }
}
