//! Proposal batching: writes that go into the log as one entry.
//!
//! Consecutive writes of one round are batched if they have the same header. They are applied or
//! rejected together, and each gets its own response. So a write gets its own entry if it is large,
//! or could be rejected when the others would not be.

use kvproto_messages::raft_cmdpb::{RaftCmdRequest, RaftRequestHeader, Request};

use super::Facts;
use super::wire::commands;
use crate::command::{Reply, WriteCommand};

/// Maximum number of requests in one entry.
const MAX_REQUESTS: usize = 256;
/// Upper bound of an entry's overhead beyond keys and values: header, tags and lengths.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 256;
/// Upper bound of the overhead of each request in an entry.
const REQUEST_OVERHEAD_BYTES: usize = 32;

/// A command for the log, with the callbacks of the requests in it.
pub(super) type Unproposed = (RaftCmdRequest, Vec<Box<dyn Reply>>);

/// The writes batched for the next entry.
#[derive(Default)]
pub(super) struct ProposalBatch {
    command: RaftCmdRequest,
    replies: Vec<Box<dyn Reply>>,
    bytes: usize,
}

impl ProposalBatch {
    pub(super) fn is_empty(&self) -> bool {
        self.replies.is_empty()
    }

    /// Adds an admitted write. Returns the earlier writes if it cannot share their entry.
    pub(super) fn add(&mut self, facts: &Facts<'_>, write: WriteCommand) -> Option<Unproposed> {
        let header = commands::write_header(facts, &write);
        let bytes = size_in_entry(&write.requests);

        let earlier_writes = match self.can_share(facts, &header, bytes) {
            true => None,
            false => self.take(),
        };

        if self.is_empty() {
            self.command.set_header(header);
        }
        self.command.mut_requests().extend(write.requests);
        self.replies.push(write.reply);
        self.bytes += bytes;

        earlier_writes
    }

    fn can_share(&self, facts: &Facts<'_>, header: &RaftRequestHeader, bytes: usize) -> bool {
        let config = facts.config;
        let bytes_max = config
            .shared_entry_max_bytes
            .min(config.entry_max_bytes - ENTRY_OVERHEAD_BYTES);

        self.command.get_header() == header
            && self.command.get_requests().len() < MAX_REQUESTS
            && self.bytes + bytes <= bytes_max
    }

    pub(super) fn take(&mut self) -> Option<Unproposed> {
        if self.is_empty() {
            return None;
        }

        let batch = std::mem::take(self);
        Some((batch.command, batch.replies))
    }
}

/// Returns an upper bound of the bytes that `requests` add to an entry.
pub(super) fn size_in_entry(requests: &[Request]) -> usize {
    let size = |request: &Request| {
        let put = request.get_put();
        let range = request.get_delete_range();

        REQUEST_OVERHEAD_BYTES
            + put.get_key().len()
            + put.get_value().len()
            + request.get_delete().get_key().len()
            + range.get_start_key().len()
            + range.get_end_key().len()
    };

    requests.iter().map(size).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::{Calls, Fixture, context};

    fn put(facts: &Facts<'_>, value_bytes: usize) -> WriteCommand {
        let mut request = Request::default();
        request.mut_put().set_value(vec![0; value_bytes]);

        WriteCommand {
            request_ctx: context(facts),
            requests: vec![request],
            one_pc: false,
            reply: Calls::default().reply("put"),
        }
    }

    fn writes_in(entry: Option<Unproposed>) -> usize {
        entry.map_or(0, |(_, replies)| replies.len())
    }

    #[test]
    fn large_write_or_other_header_begins_a_new_entry() {
        let fixture = Fixture::new();
        let facts = fixture.leader();
        let mut batch = ProposalBatch::default();

        assert_eq!(writes_in(batch.add(&facts, put(&facts, 1))), 0);
        assert_eq!(writes_in(batch.add(&facts, put(&facts, 1))), 0);

        let mut one_pc = put(&facts, 1);
        one_pc.one_pc = true;
        assert_eq!(writes_in(batch.add(&facts, one_pc)), 2);
        assert_eq!(writes_in(batch.add(&facts, put(&facts, 1))), 1);

        let large = put(&facts, facts.config.shared_entry_max_bytes);
        assert_eq!(writes_in(batch.add(&facts, large)), 1);
        assert_eq!(writes_in(batch.take()), 1);
        assert!(batch.is_empty());
    }
}
