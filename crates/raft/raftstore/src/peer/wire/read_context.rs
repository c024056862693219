//! The payload of `MsgReadIndex` and `MsgReadIndexResp`, in TiKV's format.
//!
//! A 16-byte id is followed by optional parts, each a tag, a length and a message. Decoding stops
//! at an unknown tag.

use kvproto_messages::eraftpb::{self, MessageType};
use kvproto_messages::kvrpcpb::LockInfo;
use kvproto_messages::raft_cmdpb::ReadIndexRequest;
use protobuf::{CodedInputStream, Message};

const REQUEST_TAG: u8 = b'r';
const LOCK_TAG: u8 = b'l';

/// Identifies a read index request.
pub(in crate::peer) type ReadId = [u8; 16];

#[derive(Debug, Default, PartialEq)]
pub(in crate::peer) struct ReadContext {
    pub(in crate::peer) id: ReadId,
    /// From the follower: the timestamp and the ranges to check for memory locks.
    pub(in crate::peer) request: Option<ReadIndexRequest>,
    /// From the leader: the lock that blocks the read.
    pub(in crate::peer) lock: Option<LockInfo>,
}

impl ReadContext {
    /// Returns the payload of a valid read index message.
    pub(in crate::peer) fn of(message: &eraftpb::Message) -> Option<ReadContext> {
        match (message.get_msg_type(), message.get_entries()) {
            (MessageType::MsgReadIndex | MessageType::MsgReadIndexResp, [entry]) => {
                ReadContext::from_bytes(&entry.data)
            }
            _ => None,
        }
    }

    /// Builds a message with this payload.
    pub(in crate::peer) fn to_message(
        &self,
        kind: MessageType,
        from: u64,
        to: u64,
    ) -> eraftpb::Message {
        let mut entry = eraftpb::Entry::default();
        entry.data = self.to_bytes().into();

        let mut message = eraftpb::Message::default();
        message.set_msg_type(kind);
        message.from = from;
        message.to = to;
        message.entries.push(entry);
        message
    }

    fn to_bytes(&self) -> Vec<u8> {
        fn part(bytes: &mut Vec<u8>, tag: u8, message: Option<&impl Message>) {
            if let Some(message) = message {
                bytes.push(tag);
                let written = message.write_length_delimited_to_vec(bytes);
                written.expect("a message without required fields is written to memory");
            }
        }
        let mut bytes = self.id.to_vec();
        part(&mut bytes, REQUEST_TAG, self.request.as_ref());
        part(&mut bytes, LOCK_TAG, self.lock.as_ref());
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<ReadContext> {
        let (id, parts) = bytes.split_first_chunk()?;
        let mut context = ReadContext {
            id: *id,
            ..ReadContext::default()
        };
        let mut parts = CodedInputStream::from_bytes(parts);
        while !parts.eof().ok()? {
            match parts.read_raw_byte().ok()? {
                REQUEST_TAG => context.request = Some(parts.read_message().ok()?),
                LOCK_TAG => context.lock = Some(parts.read_message().ok()?),
                _ => break,
            }
        }
        Some(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn context_has_the_format_of_tikv() {
        let mut request = ReadIndexRequest::default();
        request.set_start_ts(5);
        let context = ReadContext {
            id: [7; 16],
            request: Some(request),
            lock: Some(LockInfo::default()),
        };
        let bytes = [&[7; 16][..], b"r\x02\x08\x05", b"l\x00"].concat();
        assert_eq!(context.to_bytes(), bytes);
        let with_unknown_part = [&bytes[..], b"m\xff"].concat();
        assert_eq!(ReadContext::from_bytes(&with_unknown_part), Some(context));
        for torn in [15, 17, 19] {
            assert_eq!(ReadContext::from_bytes(&bytes[..torn]), None);
        }
    }
}
