//! Commits independent puts and deletes of single keys in shared transactions. Most of the cost of
//! a small write is that of its transaction: a timestamp, a request and a Raft entry.
//!
//! The writes of one caller to one region share a queue. A *round* takes all writes from that queue
//! and commits them in groups. A write waits only while other rounds are in flight.
//!
//! These rules keep the writes independent:
//!
//! 1. A group takes its start timestamp after its writes have arrived, and responds after its
//!    commit. So the commit timestamp lies within the call of each write.
//! 2. A group has each key once. Two values of a key would otherwise get the same version.
//! 3. A group waits for no lock. The write of a key that is locked or in conflict leaves the group,
//!    and commits alone.
//! 4. After any other error that may concern only one key, all writes commit alone.
//! 5. A group commits only with 1PC. Its locks would tie the keys together: a range deletion or a
//!    flashback of one would roll back the others, after their responses. So the writes also
//!    commit alone if the region has just split, or if the store declines 1PC.
//!
//! Just after a split, an outage of one half can still fail all writes of a group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::join_all;
use parking_lot::Mutex;
use txn_types::TimeStamp;

use crate::gateway::Gateway;
use crate::{Client, Error, Result, Transaction};

/// A larger write gains little from a group. With this size, a full group fits into one request.
const WRITE_BYTES_MAX: usize = 4 << 10;

/// A larger group saves little more, and is more likely to conflict.
const GROUP_WRITES_MAX: usize = 32;
const GROUP_ATTEMPTS_MAX: usize = 3;

/// The rounds in flight for one queue. With more, the groups would be smaller.
const ROUNDS_MAX: usize = 2;

/// A slower round no longer holds back its queue. The writes there would otherwise wait for its
/// timeout before their own.
const ROUND_WAIT_MAX: Duration = Duration::from_millis(50);

/// Writes single transactional keys of one keyspace. Clones share the queues.
#[derive(Clone)]
pub struct GroupCommitter {
    client: Client,
    /// A queue exists only while it has a round in flight.
    queues: Arc<Mutex<BTreeMap<QueueId, Queue>>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct QueueId {
    region_id: u64,
    caller: Vec<String>,
}

#[derive(Default)]
struct Queue {
    writes: Vec<QueuedWrite>,
    rounds_in_flight: usize,
}

struct QueuedWrite {
    key: Vec<u8>,
    /// `None` deletes the key.
    value: Option<Vec<u8>>,
    reply: oneshot::Sender<Reply>,
}

#[derive(Clone)]
enum Reply {
    /// The result of the group's commit.
    Finished(Result<TimeStamp>),
    /// The write has had no effect, and needs a transaction of its own.
    CommitAlone,
}

impl GroupCommitter {
    /// Creates one for the keyspace of `client`.
    #[must_use]
    pub fn new(client: Client) -> GroupCommitter {
        GroupCommitter {
            client,
            queues: Arc::default(),
        }
    }

    /// Puts `value`, or deletes the key for `None`. Returns the commit timestamp.
    ///
    /// Only writes with the same names in `caller` share a transaction, because its locks and its
    /// errors can reveal one of its keys to the writer of another.
    pub async fn write(
        &self,
        caller: &[String],
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<TimeStamp> {
        let bytes = key.len() + value.map_or(0, <[u8]>::len);

        if bytes <= WRITE_BYTES_MAX
            && let Reply::Finished(result) = self.write_in_group(caller, key, value).await?
        {
            return result;
        }

        // This future is large, and most writes do not need it.
        Box::pin(self.write_alone(key, value)).await
    }

    async fn write_alone(&self, key: &[u8], value: Option<&[u8]>) -> Result<TimeStamp> {
        let attempt = async |transaction: &mut Transaction| add(transaction, key, value).await;

        let ((), commit_ts) = Gateway(self.client.clone()).transact(attempt).await?;
        Ok(commit_ts.expect("the transaction has written a key"))
    }

    async fn write_in_group(
        &self,
        caller: &[String],
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<Reply> {
        let router = self.client.router();
        let request_key = router.keyspace().request_key(key);
        let route = router.locate(&request_key, &mut router.attempts()).await?;

        let queue_id = QueueId {
            region_id: route.region.get_id(),
            caller: caller.to_vec(),
        };
        let (reply, replied) = oneshot::channel();
        let write = QueuedWrite {
            key: key.to_vec(),
            value: value.map(<[u8]>::to_vec),
            reply,
        };
        self.enqueue(queue_id, write);

        let stopped = |_| Error::Undetermined("the client has stopped".to_owned());
        replied.await.map_err(stopped)
    }

    fn enqueue(&self, queue_id: QueueId, write: QueuedWrite) {
        {
            let mut queues = self.queues.lock();
            let queue = queues.entry(queue_id.clone()).or_default();
            queue.writes.push(write);

            if queue.rounds_in_flight == ROUNDS_MAX {
                return;
            }
            queue.rounds_in_flight += 1;
        }

        // The rounds must go on when the caller of this write is gone.
        self.client.in_background(self.clone().run_rounds(queue_id));
    }

    /// Runs one round after the other, until the queue is empty.
    async fn run_rounds(self, queue_id: QueueId) {
        let timer = &self.client.router().runtime().timer;

        while let Some(writes) = self.next_round(&queue_id) {
            let mut round = Box::pin(commit_round(self.client.clone(), writes));

            if timer.timeout(ROUND_WAIT_MAX, &mut round).await.is_err() {
                self.client.in_background(round);
            }
        }
    }

    /// Takes all writes of a queue. If it has none, the caller no longer counts as a round.
    fn next_round(&self, queue_id: &QueueId) -> Option<Vec<QueuedWrite>> {
        let mut queues = self.queues.lock();
        let queue = queues.get_mut(queue_id).expect("a round keeps its queue");

        if !queue.writes.is_empty() {
            return Some(std::mem::take(&mut queue.writes));
        }

        queue.rounds_in_flight -= 1;
        if queue.rounds_in_flight == 0 {
            queues.remove(queue_id);
        }
        None
    }
}

async fn commit_round(client: Client, mut writes: Vec<QueuedWrite>) {
    writes.retain(|write| !write.reply.is_canceled());

    // Even the first write of such a key stays out, or the others would make its group conflict.
    reply_to(take_repeated_keys(&mut writes), &Reply::CommitAlone);

    let groups = split_evenly(writes).into_iter();
    join_all(groups.map(|group| commit_group(&client, group))).await;
}

/// Removes all writes whose key another one has too.
fn take_repeated_keys(writes: &mut Vec<QueuedWrite>) -> Vec<QueuedWrite> {
    let mut writes_per_key = BTreeMap::<Vec<u8>, usize>::new();
    for write in writes.iter() {
        *writes_per_key.entry(write.key.clone()).or_default() += 1;
    }

    let is_repeated = |write: &mut QueuedWrite| writes_per_key[&write.key] > 1;
    writes.extract_if(.., is_repeated).collect()
}

/// Returns as few groups as possible, of about the same size.
fn split_evenly(writes: Vec<QueuedWrite>) -> Vec<Vec<QueuedWrite>> {
    let group_count = writes.len().div_ceil(GROUP_WRITES_MAX);
    let mut groups = Vec::new();
    groups.resize_with(group_count, Vec::new);

    for (index, write) in writes.into_iter().enumerate() {
        groups[index % group_count].push(write);
    }
    groups
}

async fn commit_group(client: &Client, mut group: Vec<QueuedWrite>) {
    for _ in 0..GROUP_ATTEMPTS_MAX {
        match attempt_commit(client, &group).await {
            Err(Error::Conflict { key }) => {
                let conflicting = group.extract_if(.., |write| write.key == key);
                reply_to(conflicting, &Reply::CommitAlone);
            }
            // These concern the region, and so all writes alike.
            result @ (Ok(_) | Err(Error::Undetermined(_) | Error::Unavailable(_))) => {
                return reply_to(group, &Reply::Finished(result));
            }
            // Rules 4 and 5. The error for a key that is too long does not say which one.
            Err(_) => break,
        }

        if group.is_empty() {
            return;
        }
    }
    reply_to(group, &Reply::CommitAlone);
}

async fn attempt_commit(client: &Client, group: &[QueuedWrite]) -> Result<TimeStamp> {
    let options = Gateway::transaction_options()
        .giving_way_to_locks()
        .with_independent_keys();
    let mut transaction = client.begin_with(options).await?;

    for write in group {
        add(&mut transaction, &write.key, write.value.as_deref()).await?;
    }

    let commit_ts = transaction.commit().await?;
    Ok(commit_ts.expect("a group has a write"))
}

async fn add(transaction: &mut Transaction, key: &[u8], value: Option<&[u8]>) -> Result<()> {
    match value {
        Some(value) => transaction.put(key, value).await,
        None => transaction.delete(key).await,
    }
}

fn reply_to(writes: impl IntoIterator<Item = QueuedWrite>, reply: &Reply) {
    for write in writes {
        // The caller may be gone.
        let _ = write.reply.send(reply.clone());
    }
}
