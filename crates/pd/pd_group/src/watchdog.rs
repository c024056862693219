//! Ends the service of a PD leader that has been replaced, but whose Raft peer does not notice.
//!
//! A peer whose disk is full or hangs handles no messages, so it never learns that the others have
//! elected a successor. Calls would wait there without end.
//!
//! A leader that nobody has replaced only pauses: its calls wait until a quorum confirms it. A
//! restart of PD would end every stream, and add work. The pause is safe at any length:
//!
//! 1. A timestamp is allocated first, and returned only if the lease holds afterwards, or if a
//!    quorum then confirms the leader's term. The lease expires by the leader's clock, whether or
//!    not PD runs.
//! 2. Every timestamp is below the persisted bound, and a successor starts above that bound.
//! 3. A write succeeds only in the leader's term. So a leader that is confirmed in its term has
//!    missed no write, and its state in memory is still the current one.

use std::num::NonZeroU64;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use engine_traits::KvEngine;
use kvproto::eraftpb::MessageType;
use kvproto::raft_serverpb::RaftMessage;
use pd_etcd::meta_store::MetaStore;
use raftkv::RaftEngine;
use raftstore::PeerStatus;
use runtime::Runtime;

use crate::metadata::REGION;

const INTERVAL: Duration = Duration::from_millis(500);
/// How long a leader that has not stalled pauses without news of a successor. It may be partitioned
/// from one.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// How long the Raft peer may take to start a leader transfer.
const TRANSFER_START_TIMEOUT: Duration = Duration::from_secs(2);
/// The leader hands over after so many checks at which only its own disk held back a write.
const STALLED_CHECKS_MAX: u32 = 4;

/// The highest term in which another member has sent this one a leader's heartbeat. Clones share
/// their state.
#[derive(Clone, Debug, Default)]
pub struct LeaderTerm(Arc<AtomicU64>);

impl LeaderTerm {
    /// Looks at a message on its way to the member's inbox, where it may wait for long.
    pub fn observe(&self, raft_message: &RaftMessage) {
        let message = raft_message.get_message();

        if message.get_msg_type() == MessageType::MsgHeartbeat {
            self.0.fetch_max(message.term, Ordering::Relaxed);
        }
    }

    fn is_after(&self, term: NonZeroU64) -> bool {
        self.0.load(Ordering::Relaxed) > term.get()
    }
}

/// Watches the leader of one term.
pub(crate) struct Watchdog<'a, E: KvEngine> {
    pub(crate) engine: &'a RaftEngine<E>,
    pub(crate) metadata: &'a dyn MetaStore,
    pub(crate) term: NonZeroU64,
    pub(crate) other_leader_term: &'a LeaderTerm,
    pub(crate) runtime: &'a Runtime,
}

impl<E: KvEngine> Watchdog<'_, E> {
    /// Completes when the leadership is lost, or has been in doubt for too long.
    pub(crate) async fn until_leadership_ends(&self) {
        let mut applied_before = 0;
        let mut stalled_checks = 0;

        loop {
            self.runtime.timer.sleep(INTERVAL).await;

            let Some(status) = self.wait_for_confirmation().await else {
                return;
            };

            let applied = status.apply_state.get_applied_index();
            let is_stalled = applied == applied_before && applied < status.hard_state.commit;
            stalled_checks = if is_stalled { stalled_checks + 1 } else { 0 };
            applied_before = applied;

            // A follower of a slow quorum has the entries too, but has taken as long to write them.
            if stalled_checks >= STALLED_CHECKS_MAX && !status.has_slow_quorum {
                self.transfer_to_caught_up_voter(&status).await;
            }
        }
    }

    /// Returns the status of the Raft peer once the leadership is confirmed, or `None` if the
    /// leader must stop serving.
    async fn wait_for_confirmation(&self) -> Option<PeerStatus> {
        let timer = &self.runtime.timer;
        let mut confirmation = pin!(self.confirm());
        let mut waited = Duration::ZERO;

        loop {
            if let Ok(status) = timer.timeout(INTERVAL, confirmation.as_mut()).await {
                return status;
            }

            if self.other_leader_term.is_after(self.term) {
                return None;
            }

            // A pause of this process counts as one interval, however long it was.
            waited += INTERVAL;

            let now = self.runtime.clock.now();
            if waited >= PAUSE_MAX + self.engine.meta().election_timeout_extension(now) {
                return None;
            }
        }
    }

    async fn confirm(&self) -> Option<PeerStatus> {
        if !self.metadata.is_sole() {
            self.metadata.confirm_sole().await.ok()?;
        }

        self.engine.region_status(REGION).await
    }

    async fn transfer_to_caught_up_voter(&self, status: &PeerStatus) {
        let (_, last_index) = status.log;
        let successor = status.members.iter().find(|member| {
            member.votes && member.peer_id != status.peer_id && member.matched == last_index
        });
        let Some(successor) = successor else {
            return;
        };

        tracing::warn!("the disk of the PD leader is stalled, transferring the leadership");
        let transfer = self.engine.transfer_leader(REGION, successor.peer_id);

        // After a failure, the next check tries again.
        let timer = &self.runtime.timer;
        drop(timer.timeout(TRANSFER_START_TIMEOUT, transfer).await);
    }
}
