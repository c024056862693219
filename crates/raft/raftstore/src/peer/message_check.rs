//! Validates Raft messages from other peers before raft-rs sees them.
//!
//! raft-rs trusts its peers and panics when a message contradicts its state. Such a message can
//! come from a store that has lost its disk, from another program, or from a fault. It is dropped
//! and logged here.

use kvproto_messages::eraftpb::{Message, MessageType};
use raft::{Raft, StateRole, Storage};

use super::wire::ReadContext;
use super::{Facts, is_from_leader};
use crate::log::Position;
use crate::snapshot;
use crate::term_history::TermHistory;

/// No real cluster reaches a higher term.
const MAX_TERM: u64 = 1 << 56;

/// Why raft-rs must not see a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Problem {
    /// This peer has lost entries that it acknowledged. Holds a description.
    LostEntries(String),
    /// The leader lacks an entry that this peer has committed. Holds its index.
    LostWrites(u64),
    /// The message is unusable, and has been logged if that is unexpected.
    Dropped,
}

/// Checks a message. `received_snapshot` is the position of the snapshot whose files have arrived.
pub(super) fn check<S: Storage>(
    facts: &Facts<'_>,
    raft: &Raft<S>,
    sender_id: u64,
    message: &Message,
    received_snapshot: Option<Position>,
) -> Result<(), Problem> {
    let is_current = (raft.term..=MAX_TERM).contains(&message.term);
    if is_current && facts.member(sender_id).is_some() {
        if let Some(what) = lost_entries(raft, message) {
            return Err(Problem::LostEntries(what));
        }
        if let Some(index) = committed_conflict(raft, message) {
            return Err(Problem::LostWrites(index));
        }
    }

    // raft-rs also restores the snapshot of a leader that has joined while this peer was away.
    if is_current && let Some(index) = snapshot_conflict(facts, raft, message) {
        return Err(Problem::LostWrites(index));
    }

    let Err(error) = check_content(raft, message, received_snapshot) else {
        return Ok(());
    };

    // A former leader's messages may arrive after a partition heals, and need not match the log.
    let is_from_former_leader = is_from_leader(message) && message.term < raft.term;
    if !is_from_former_leader {
        tracing::warn!(
            region_id = facts.region_id(),
            peer_id = facts.peer_id(),
            from = sender_id,
            kind = ?message.get_msg_type(),
            error,
            "raft message dropped"
        );
    }
    Err(Problem::Dropped)
}

/// Describes the loss, if `message` shows that this peer has lost entries that it acknowledged: the
/// commit index in a Raft heartbeat never exceeds the follower's match index.
fn lost_entries<S: Storage>(raft: &Raft<S>, message: &Message) -> Option<String> {
    let last_index = raft.raft_log.last_index();
    let is_heartbeat = message.get_msg_type() == MessageType::MsgHeartbeat;

    (is_heartbeat && message.commit > last_index).then(|| {
        format!(
            "its log ends at index {last_index}, but it has acknowledged index {}; the data \
             directory may be an earlier copy",
            message.commit
        )
    })
}

/// Returns an index at which the log of a new leader differs from what this peer has committed.
/// Raft rules that out, unless a voter has lost its state.
fn committed_conflict<S: Storage>(raft: &Raft<S>, message: &Message) -> Option<u64> {
    if message.get_msg_type() != MessageType::MsgAppend {
        return None;
    }

    // raft-rs returns term 0 for an index outside the log.
    let log = &raft.raft_log;
    let term_at = |index| log.term(index).ok().filter(|term| *term != 0);
    let commit_term = term_at(log.committed)?;
    if message.term <= commit_term {
        return None;
    }

    let previous = Position {
        index: message.index,
        term: message.log_term,
    };
    let conflict = std::iter::once(previous)
        .chain(message.entries.iter().map(Position::from))
        .filter(|entry| entry.index <= log.committed && entry.term != 0)
        .find(|entry| match term_at(entry.index) {
            Some(own_term) => entry.term != own_term,
            // The entry is compacted, but terms never decrease along a log.
            None => entry.term > commit_term,
        })?;
    Some(conflict.index)
}

/// Returns the commit index, if `message` is a snapshot whose history lacks the entry there.
fn snapshot_conflict<S: Storage>(
    facts: &Facts<'_>,
    raft: &Raft<S>,
    message: &Message,
) -> Option<u64> {
    if message.get_msg_type() != MessageType::MsgSnapshot {
        return None;
    }

    let data = snapshot::describe(facts.region_id(), message.get_snapshot()).ok()?;
    history_conflict(raft, &TermHistory::of(&data))
}

/// Returns the commit index, if `history` lacks the entry there.
pub(super) fn history_conflict<S: Storage>(raft: &Raft<S>, history: &TermHistory) -> Option<u64> {
    let index = raft.raft_log.committed;

    // An uninitialized peer has term 0 there.
    let term = raft.raft_log.term(index).ok().filter(|term| *term != 0)?;

    let committed = Position { index, term };
    history.conflicts_with(committed).then_some(index)
}

fn check_content<S: Storage>(
    raft: &Raft<S>,
    message: &Message,
    received_snapshot: Option<Position>,
) -> Result<(), String> {
    if message.term > MAX_TERM {
        return Err(format!("term {} is too large", message.term));
    }

    let last_index = raft.raft_log.last_index();
    match message.get_msg_type() {
        // Proposals are not forwarded: clients contact the leader directly.
        MessageType::MsgPropose => Err("this message type is not sent between stores".into()),
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp
            if ReadContext::of(message).is_none() =>
        {
            Err("invalid read index context".into())
        }
        MessageType::MsgSnapshot if received_snapshot != Some(message.get_snapshot().into()) => {
            Err("the snapshot files were not received first".into())
        }
        MessageType::MsgHeartbeat if message.commit > last_index => Err(format!(
            "commit index {} exceeds last log index {last_index}",
            message.commit
        )),
        MessageType::MsgAppend => check_entries(raft, message),
        _ => Ok(()),
    }
}

fn check_entries<S: Storage>(raft: &Raft<S>, message: &Message) -> Result<(), String> {
    let log = &raft.raft_log;
    let mut index = message.index;

    for entry in &message.entries {
        index = index.checked_add(1).ok_or("entry index overflows")?;
        if entry.index != index {
            return Err(format!("entry has index {}, expected {index}", entry.index));
        }

        let is_committed = index <= log.committed && index >= log.first_index();
        if is_committed && !log.match_term(index, entry.term) {
            return Err(format!(
                "entry {index} of term {} conflicts with a committed entry",
                entry.term
            ));
        }
    }
    Ok(())
}

/// Keeps a delayed rejection from moving a follower's next index to or below its match index, as it
/// would in raft-rs. Returns `false` if the message must be dropped.
pub(super) fn correct_rejection<S: Storage>(raft: &Raft<S>, message: &mut Message) -> bool {
    let is_rejection = message.get_msg_type() == MessageType::MsgAppendResponse
        && message.reject
        && message.request_snapshot == raft::INVALID_INDEX;
    if !is_rejection || raft.state != StateRole::Leader || message.term != raft.term {
        return true;
    }

    let progress = raft.prs().get(message.from);
    let matched = progress.map_or(0, |progress| progress.matched);
    let has_earlier_term = || {
        let matched_term = raft.raft_log.term(matched);
        matched_term.is_ok_and(|term| message.log_term < term)
    };

    if message.reject_hint < matched || has_earlier_term() {
        message.reject_hint = message.reject_hint.max(matched);
        message.log_term = 0;
    }
    message.index > matched || matched == 0
}

#[cfg(test)]
mod tests {
    use kvproto_messages::eraftpb::Entry;

    use super::*;
    use crate::peer::facts::fixture::{Fixture, TERM, raft_node};

    fn entry(index: u64, term: u64) -> Entry {
        let mut entry = Entry::default();
        entry.index = index;
        entry.term = term;
        entry
    }

    /// Checks a message for a follower that has committed entries 1 and 2 of the current term.
    fn check_from(sender_id: u64, message: &Message) -> Result<(), Problem> {
        let mut raft = raft_node();
        raft.become_follower(TERM, 2);
        raft.raft_log.append(&[entry(1, TERM), entry(2, TERM)]);
        raft.raft_log.commit_to(2);

        check(&Fixture::new().follower(), &raft, sender_id, message, None)
    }

    fn message(kind: MessageType, term: u64) -> Message {
        let mut message = Message::default();
        message.set_msg_type(kind);
        message.term = term;
        message
    }

    #[test]
    fn only_a_current_member_can_prove_that_this_peer_has_lost_entries() {
        let mut heartbeat = message(MessageType::MsgHeartbeat, TERM);
        heartbeat.commit = 2;
        assert_eq!(check_from(2, &heartbeat), Ok(()));

        heartbeat.commit = 3;
        let problem = check_from(2, &heartbeat);
        assert!(matches!(problem, Err(Problem::LostEntries(_))));
        assert_eq!(check_from(4, &heartbeat), Err(Problem::Dropped));

        heartbeat.term = TERM - 1;
        assert_eq!(check_from(2, &heartbeat), Err(Problem::Dropped));
    }

    #[test]
    fn new_leader_that_overwrites_a_committed_entry_has_lost_writes() {
        let mut append = message(MessageType::MsgAppend, TERM + 1);
        append.index = 1;
        append.log_term = TERM;
        append.entries.push(entry(2, TERM + 1));

        assert_eq!(check_from(3, &append), Err(Problem::LostWrites(2)));
    }
}
