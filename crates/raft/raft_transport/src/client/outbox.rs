//! Where the messages of one stream go: straight to its link, or into its queue.
//!
//! Senders write to the link themselves only while nothing is queued, which keeps the order. When
//! the link is congested they queue again, until the stream's task has caught up.

use std::sync::{Arc, Weak};

use kvproto::raft_serverpb::RaftMessage;
use parking_lot::Mutex;
use runtime::{ByteQueue, PushError};

use crate::link::{Frame, Link};
use crate::receiver::queued_bytes;

pub(super) struct Outbox {
    /// The stream's task is its consumer.
    pub(super) queue: ByteQueue<RaftMessage>,
    /// Set while senders bypass the queue. They hold this lock also while they queue.
    direct: Mutex<Option<Arc<Link>>>,
    /// The stream's last link, also while that is congested.
    pub(super) link: Mutex<Weak<Link>>,
}

impl Outbox {
    pub(super) fn new(queued_bytes_max: usize) -> Outbox {
        Outbox {
            queue: ByteQueue::new(queued_bytes_max),
            direct: Mutex::default(),
            link: Mutex::default(),
        }
    }

    /// Sends or queues `messages`, and returns those for which the queue has no room.
    pub(super) fn send(&self, messages: Vec<RaftMessage>) -> Vec<RaftMessage> {
        let mut messages = messages.into_iter();

        let mut direct = self.direct.lock();
        if let Some(link) = &*direct {
            link.send(messages.by_ref().map(Frame::Raft));
        }

        self.push(&mut direct, messages)
    }

    /// Like [`send`](Self::send), but writes nothing to a link.
    pub(super) fn enqueue(&self, messages: Vec<RaftMessage>) -> Vec<RaftMessage> {
        self.push(&mut self.direct.lock(), messages)
    }

    fn push(
        &self,
        direct: &mut Option<Arc<Link>>,
        messages: impl IntoIterator<Item = RaftMessage>,
    ) -> Vec<RaftMessage> {
        let mut rejected = Vec::new();

        for message in messages {
            *direct = None;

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
    pub(super) fn bypass_queue(&self, link: &Arc<Link>) {
        let mut direct = self.direct.lock();

        if self.queue.is_empty() {
            *direct = Some(link.clone());
        }
    }
}
