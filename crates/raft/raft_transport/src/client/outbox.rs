//! Where the messages of one stream go: straight to its link, or into its queue.
//!
//! Senders write to the link themselves only while nothing is queued, which keeps the order. When
//! the link is congested they queue again, until the stream's task has caught up.
//!
//! That task runs on a gRPC thread, and allows the bypass only for a short time. So a store whose
//! gRPC thread hangs falls silent, instead of disturbing the elections that replace its leaders.

use std::sync::Arc;
use std::time::Duration;

use kvproto::raft_serverpb::RaftMessage;
use parking_lot::Mutex;
use runtime::{ByteQueue, Instant, PushError};

use crate::link::{Frame, Link};
use crate::receiver::queued_bytes;

/// Less than half of the default support, so the messages stop before an election begins.
const BYPASS_DURATION: Duration = Duration::from_millis(200);

/// The permission for senders to write to a link.
struct Bypass {
    link: Arc<Link>,
    until: Instant,
}

pub(super) struct Outbox {
    /// The stream's task is its consumer.
    pub(super) queue: ByteQueue<RaftMessage>,
    /// Senders hold this lock also while they queue.
    bypass: Mutex<Option<Bypass>>,
}

impl Outbox {
    pub(super) fn new(queued_bytes_max: usize) -> Outbox {
        Outbox {
            queue: ByteQueue::new(queued_bytes_max),
            bypass: Mutex::default(),
        }
    }

    /// Sends or queues `messages`, and returns those for which the queue has no room.
    pub(super) fn send(&self, messages: Vec<RaftMessage>, now: Instant) -> Vec<RaftMessage> {
        let mut messages = messages.into_iter();

        let mut bypass = self.bypass.lock();
        if let Some(Bypass { link, until }) = &*bypass
            && now < *until
        {
            link.send(messages.by_ref().map(Frame::Raft));
        }

        let mut rejected = Vec::new();
        for message in messages {
            *bypass = None;

            let bytes = queued_bytes(&message);
            if let Err(PushError::Full(message) | PushError::Closed(message)) =
                self.queue.push(message, bytes)
            {
                rejected.push(message);
            }
        }
        rejected
    }

    /// Lets senders write to `link`, unless messages are queued. The caller must have written all
    /// that it has taken from the queue.
    pub(super) fn bypass_queue(&self, link: &Arc<Link>, now: Instant) {
        let mut bypass = self.bypass.lock();

        if self.queue.is_empty() {
            *bypass = Some(Bypass {
                link: link.clone(),
                until: now + BYPASS_DURATION,
            });
        }
    }
}
