//! Messages that only a TiKV leader sends.
//!
//! They are sent in the name of a stopped store, so that no other messages come from it.

use kvproto_messages::eraftpb::{Entry, Message, MessageType};
use kvproto_messages::raft_cmdpb::{AdminRequest, RaftCmdRequest};
use kvproto_messages::raft_serverpb::RaftMessage;
use protobuf::Message as _;

use super::{Cluster, Packet, peer};

impl Cluster {
    /// Sends `MsgTransferLeader`, which asks a peer of region 1 whether it is ready to lead.
    pub(crate) fn request_transfer(&mut self, from: u64, to: u64, term: u64) {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgTransferLeader);
        message.index = 6;
        message.log_term = term;
        self.send_as(from, to, message);
    }

    /// Appends a committed admin command to the log of a peer of region 1.
    pub(crate) fn append(&mut self, from: u64, to: u64, request: AdminRequest, term: u64) {
        let receiver = self.peer(to, 1);
        let mut command = RaftCmdRequest::default();
        let header = command.mut_header();
        header.set_region_id(1);
        header.set_region_epoch(receiver.region().get_region_epoch().clone());
        command.set_admin_request(request);
        let (_, last) = receiver.log_span();
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgAppend);
        message.term = receiver.term();
        message.index = last;
        message.log_term = receiver.applied().1;
        message.commit = last + 1;
        let mut entry = Entry::default();
        entry.index = last + 1;
        entry.term = term;
        entry.data = command.write_to_bytes().unwrap().into();
        message.entries.push(entry);
        self.send_as(from, to, message);
    }

    fn send_as(&mut self, from: u64, to: u64, mut message: Message) {
        assert!(!self.is_running(from), "store {from} must be stopped");
        message.from = 10 + from;
        message.to = 10 + to;
        let region = self.peer(to, 1).region().clone();
        let mut wrapped = RaftMessage::default();
        wrapped.set_region_id(1);
        wrapped.set_from_peer(peer(10 + from, from));
        wrapped.set_to_peer(peer(10 + to, to));
        wrapped.set_region_epoch(region.get_region_epoch().clone());
        wrapped.set_message(message);
        self.wire.push_back(Packet::Message(wrapped));
    }
}
