//! Early send: the messages that a leader sends while it is still persisting its own log.
//!
//! An entry is committed when any quorum has persisted it. So the followers can write it in
//! parallel with the leader, and a write waits for one fsync instead of two.

use kvproto::eraftpb::MessageType;
use kvproto::raft_serverpb::RaftMessage;
use raft_log_engine::RaftLog;

use super::Peer;
use super::sending::advertises_unapplied;

impl<L: RaftLog> Peer<L> {
    /// Moves the messages that need not wait for the end of the round to `early`.
    pub(super) fn take_early_messages(
        &self,
        messages: &mut Vec<RaftMessage>,
        early: &mut Vec<RaftMessage>,
    ) {
        // The commit of a conf change is broadcast at once, before it is applied here. And messages
        // that are still in the outbox must not be overtaken.
        if self.raft.raft.has_pending_conf() || !self.outbox.is_empty() {
            return;
        }
        let applied = self.apply.applied().index;
        let is_early = |message: &mut RaftMessage| {
            let message = message.get_message();
            match message.get_msg_type() {
                MessageType::MsgAppend if !message.entries.is_empty() => true,
                MessageType::MsgAppend | MessageType::MsgHeartbeat => message.commit <= applied,
                _ => false,
            }
        };
        early.extend(messages.extract_if(.., is_early).map(|mut message| {
            // No follower may apply an entry that readers on this store do not see yet.
            let commit = &mut message.mut_message().commit;
            if !advertises_unapplied() {
                *commit = applied.min(*commit);
            }
            message
        }));
    }
}
