//! Rejects leader transfers to a store that is low on disk space: it would reject writes that the
//! current leader can still accept.

use kv::DiskStatus;
use kvproto::disk_usage::DiskUsage;
use kvproto::eraftpb::MessageType;
use kvproto::raft_serverpb::RaftMessage;

/// Returns whether `message` would transfer a leadership to this store although its disk status
/// makes it a worse leader than the sender.
pub(crate) fn forbids(status: DiskStatus, message: &RaftMessage) -> bool {
    match message.get_message().get_msg_type() {
        MessageType::MsgTransferLeader => {
            status != DiskStatus::Normal && message.get_disk_usage() == DiskUsage::Normal
        }
        MessageType::MsgTimeoutNow => status >= DiskStatus::Full,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_low_on_space_rejects_leader_transfer_from_store_with_space() {
        let message = |kind, disk| {
            let mut message = RaftMessage::default();
            message.mut_message().set_msg_type(kind);
            message.set_disk_usage(disk);
            message
        };
        let transfer = message(MessageType::MsgTransferLeader, DiskUsage::Normal);
        assert!(!forbids(DiskStatus::Normal, &transfer));
        assert!(forbids(DiskStatus::AlmostFull, &transfer));
        // The sender is low on space too, so it is no better as the leader.
        let transfer = message(MessageType::MsgTransferLeader, DiskUsage::AlmostFull);
        assert!(!forbids(DiskStatus::Full, &transfer));

        let timeout_now = message(MessageType::MsgTimeoutNow, DiskUsage::Normal);
        assert!(!forbids(DiskStatus::AlmostFull, &timeout_now));
        assert!(forbids(DiskStatus::Full, &timeout_now));
        let entries = message(MessageType::MsgAppend, DiskUsage::Normal);
        assert!(!forbids(DiskStatus::Exhausted, &entries));
    }
}
