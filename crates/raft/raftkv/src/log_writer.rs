//! The log writer: writes the log batches of the Raft threads, so that those never wait for fsync.
//!
//! Batches that arrive during a write share the next one, so a slower disk leads to larger writes.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use engine_traits::KvEngine;
use futures::channel::mpsc::UnboundedReceiver;
use futures::{FutureExt as _, StreamExt as _};
use raft_log_engine::RaftLog;
use raftstore::LogWrite;
use runtime::Timer;

use crate::results::{Finished, Results};

/// Pause before a write to a full disk is retried.
pub(crate) const STALL_PAUSE: Duration = Duration::from_millis(100);

/// No further batch joins a write of this size.
const WRITE_BYTES_MAX: usize = 32 << 20;

/// Writes the batches of some shards, each given with its shard, until they stop.
pub(crate) async fn run<E: KvEngine>(
    mut queue: UnboundedReceiver<(usize, LogWrite)>,
    log: impl RaftLog,
    results: Results<E>,
    timer: Timer,
) {
    let mut waiting = VecDeque::new();
    loop {
        if waiting.is_empty() {
            let Some(first) = queue.next().await else {
                return;
            };
            waiting.push_back(first);
        }
        while let Some(Some(next)) = queue.next().now_or_never() {
            waiting.push_back(next);
        }
        let mut bytes = 0;
        let fitting = waiting.iter().take_while(|(_, write)| {
            bytes += write.bytes();
            bytes - write.bytes() < WRITE_BYTES_MAX
        });
        let count = fitting.count();
        let writes = waiting.iter().take(count).map(|(_, write)| write);
        match LogWrite::write_all(writes, &log) {
            Err(error) => return results.fail(&error),
            Ok(true) => {
                for (shard, count) in per_shard(waiting.drain(..count).map(|(shard, _)| shard)) {
                    results.push(shard, Finished::LogWritten(count));
                }
            }
            Ok(false) if results.is_closed() => return,
            Ok(false) => {
                for (shard, _) in per_shard(waiting.iter().map(|(shard, _)| *shard)) {
                    results.push(shard, Finished::LogStalled);
                }
                timer.sleep(STALL_PAUSE).await;
            }
        }
    }
}

/// Counts how often each shard occurs.
fn per_shard(shards: impl Iterator<Item = usize>) -> BTreeMap<usize, usize> {
    let mut counts = BTreeMap::new();
    shards.for_each(|shard| *counts.entry(shard).or_default() += 1);
    counts
}
