//! The queue from the Raft threads to one consumer.
//!
//! A push never waits. When the consumer's memory is used up, the inbox drops all that it holds and
//! accepts nothing more, until the consumer has ended its subscriptions.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use cluster_control::gap_records::Gap;
use kvproto::raft_cmdpb::{RaftCmdRequest, Request};
use parking_lot::Mutex;
use raftkv::{RegionListener, Unobservable};
use txn_types::KeyRange;

use crate::event::{SubscriptionId, deletes_locks_in, puts_and_deletes};
use crate::memory::{Account, Charge, QuotaExceeded};

/// The memory of a request in a command besides its key and value.
const REQUEST_OVERHEAD_BYTES: usize = size_of::<Request>() + 128;

/// The number of items that were pushed before an item.
pub(crate) type Sequence = u64;

pub(crate) struct AppliedItem {
    pub(crate) index: u64,
    pub(crate) command: Arc<RaftCmdRequest>,
    pub(crate) charge: Charge,
}

pub(crate) enum Item {
    Applied(SubscriptionId, AppliedItem),
    Ended(SubscriptionId, Unobservable),
    Gap(Gap),
}

#[derive(Default)]
struct Queue {
    items: VecDeque<Item>,
    /// The sequence of the next item that is pushed.
    pushed: Sequence,
    has_overflowed: bool,
    /// Set only while the consumer waits for an item.
    waker: Option<Waker>,
}

pub(crate) struct Inbox {
    account: Arc<Account>,
    queue: Mutex<Queue>,
}

impl Inbox {
    pub(crate) fn new(account: Arc<Account>) -> Inbox {
        Inbox {
            account,
            queue: Mutex::default(),
        }
    }

    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// Only commands are charged. The other items are small, and about as rare as subscriptions.
    fn push(&self, item: Result<Item, QuotaExceeded>) {
        let mut queue = self.queue.lock();
        let mut dropped = VecDeque::new();

        match item {
            Ok(_) if queue.has_overflowed => {}
            Ok(item) => {
                queue.items.push_back(item);
                queue.pushed += 1;
            }
            Err(QuotaExceeded) => {
                queue.has_overflowed = true;
                dropped = std::mem::take(&mut queue.items);
            }
        }

        // The memory is freed outside the lock.
        let waker = queue.waker.take();
        drop(queue);
        drop(dropped);
        waker.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn push_gap(&self, gap: Gap) {
        self.push(Ok(Item::Gap(gap)));
    }

    /// Returns the sequence that the next item will have.
    pub(crate) fn end(&self) -> Sequence {
        self.queue.lock().pushed
    }

    pub(crate) fn has_items(&self) -> bool {
        let queue = self.queue.lock();
        queue.has_overflowed || !queue.items.is_empty()
    }

    /// Returns whether a gap may be among the items that were not taken.
    pub(crate) fn has_gaps(&self) -> bool {
        let queue = self.queue.lock();
        queue.has_overflowed || queue.items.iter().any(|item| matches!(item, Item::Gap(_)))
    }

    /// Waits for an item or an overflow.
    pub(crate) fn poll_items(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut queue = self.queue.lock();
        if queue.has_overflowed || !queue.items.is_empty() {
            return Poll::Ready(());
        }

        queue.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Takes the first items, up to about `bytes_max`. Returns them with the sequence of the first.
    ///
    /// An error means that items were lost, for all subscriptions that have started so far.
    pub(crate) fn take(&self, bytes_max: usize) -> Result<(Sequence, Vec<Item>), QuotaExceeded> {
        let mut queue = self.queue.lock();
        if std::mem::take(&mut queue.has_overflowed) {
            return Err(QuotaExceeded);
        }

        let first = queue.pushed - queue.items.len() as Sequence;
        let mut items = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some(item) = queue.items.pop_front()
        {
            if let Item::Applied(_, applied) = &item {
                bytes += applied.charge.bytes();
            }
            items.push(item);
        }
        Ok((first, items))
    }
}

/// Queues the commands of one subscription.
pub(crate) struct Listener {
    pub(crate) id: SubscriptionId,
    pub(crate) range: KeyRange,
    pub(crate) inbox: Arc<Inbox>,
}

impl RegionListener for Listener {
    fn applied(&self, index: u64, command: &Arc<RaftCmdRequest>) {
        let mut bytes = 0;
        let mut is_relevant = false;
        for mutation in puts_and_deletes(command) {
            bytes += REQUEST_OVERHEAD_BYTES + mutation.key.len();
            bytes += mutation.value.map_or(0, <[u8]>::len);
            is_relevant = is_relevant || self.range.contains(mutation.key);
        }

        // The tracker cannot keep up with a deletion of locks that its scan has not reached yet.
        // Such deletions are rare, so the consumer starts anew instead.
        if deletes_locks_in(command, &self.range) {
            return self.ended(Unobservable::LocksDestroyed);
        }
        if !is_relevant {
            return;
        }

        let mut charge = Charge::empty(&self.inbox.account);
        let item = charge.grow(bytes).map(|()| {
            let applied = AppliedItem {
                index,
                command: command.clone(),
                charge,
            };
            Item::Applied(self.id, applied)
        });
        self.inbox.push(item);
    }

    fn ended(&self, reason: Unobservable) {
        self.inbox.push(Ok(Item::Ended(self.id, reason)));
    }
}
