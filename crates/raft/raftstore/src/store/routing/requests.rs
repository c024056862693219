//! Passes the requests of clients and operators to the peers of their regions.

use engine_traits::KvEngine;
use kv::region_check::missing_region;
use kv::region_error;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::ConsistencyReply;
use crate::command::{
    AdminCommand, FollowerRead, IngestCommand, ReadCommand, Rejection, RequestContext, WriteCommand,
};
use crate::store::held_requests::Request;

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Submits a write to a region.
    pub fn write(&mut self, region_id: u64, command: WriteCommand, now: Instant) {
        self.submit_or_hold(region_id, Request::Write(command), now);
    }

    /// Submits a read to a region.
    pub fn read(&mut self, region_id: u64, read: ReadCommand, now: Instant) {
        self.submit_or_hold(region_id, Request::Read(read), now);
    }

    /// Submits a read that a follower may serve.
    pub fn follower_read(&mut self, region_id: u64, read: FollowerRead, now: Instant) {
        match self.peers.wake_serving(region_id) {
            Some(peer) => peer.follower_read(read, now),
            None => self.read(region_id, read.read, now),
        }
    }

    /// Submits an admin command to a region.
    pub fn administer(&mut self, region_id: u64, command: AdminCommand, now: Instant) {
        match self.peers.wake_serving(region_id) {
            Some(peer) => peer.administer(command, now),
            None => command
                .reply
                .finish(Err(self.missing(&command.request_ctx))),
        }
    }

    /// Submits the ingest of staged SSTs to a region.
    pub fn ingest(&mut self, region_id: u64, command: IngestCommand, now: Instant) {
        match self.peers.wake_serving(region_id) {
            Some(peer) => peer.ingest(command, now),
            None => command
                .reply
                .finish(Err(self.missing(&command.request_ctx))),
        }
    }

    /// Compares the replicas of a region that this store leads. Each of them passes `context` to
    /// its hasher. A replica that differs from a majority of the voters is quarantined.
    pub fn check_consistency(
        &mut self,
        region_id: u64,
        context: &[u8],
        reply: ConsistencyReply,
        now: Instant,
    ) {
        match self.peers.wake_serving(region_id) {
            Some(peer) => peer.check_consistency(context, reply, now),
            None => reply(Err(region_error::region_not_found(region_id).into())),
        }
    }

    fn submit_or_hold(&mut self, region_id: u64, request: Request, now: Instant) {
        if self
            .held_requests
            .should_hold(region_id, &self.peers, &self.failover)
        {
            self.held_requests.hold(region_id, request, now);
        } else {
            self.submit(region_id, request, now);
        }
    }

    pub(super) fn submit(&mut self, region_id: u64, request: Request, now: Instant) {
        match (request, self.peers.wake_serving(region_id)) {
            (Request::Read(read), Some(peer)) => peer.read(read, now),
            (Request::Write(write), Some(peer)) => peer.write(write, now),
            (Request::Read(read), None) => (read.reply)(Err(self.missing(&read.request_ctx))),
            (Request::Write(write), None) => {
                write.reply.finish(Err(self.missing(&write.request_ctx)))
            }
        }
    }

    /// Returns the error for a request whose region has no serving peer here.
    pub(super) fn missing(&self, context: &RequestContext) -> Rejection {
        missing_region(self.context.store_id, &context.ctx).into()
    }
}
