//! Carries the results of the workers to the event loops.

use std::collections::VecDeque;
use std::sync::Arc;

use engine_traits::KvEngine;
use kv::OnFatal;
use parking_lot::Mutex;
use raftstore::{Applied, MadeSnapshot, MergeTask, NewPeer, Restored, TaskResult};

use crate::commands::{Command, CommandQueue};
use crate::regions::Regions;

/// The result of a worker's task, or of another shard's round.
pub(crate) enum Finished<E: KvEngine> {
    Made(MadeSnapshot),
    Restored(Restored),
    Applied(Applied<E::WriteBatch>),
    /// This many log writes are synced.
    LogWritten(usize),
    LogStalled,
    Task(TaskResult),
    NewPeer(NewPeer),
    Merge(MergeTask),
    /// The logs of these regions keep the log engine above its size limit.
    LogsTooOld(Vec<u64>),
}

/// Results not yet delivered to the regions, by shard. Adding one wakes the shard's event loop.
pub(crate) struct Results<E: KvEngine> {
    finished: Arc<[Mutex<Vec<Finished<E>>>]>,
    commands: CommandQueue,
    regions: Arc<Regions>,
    on_fatal: OnFatal,
}

impl<E: KvEngine> Clone for Results<E> {
    fn clone(&self) -> Self {
        Results {
            finished: self.finished.clone(),
            commands: self.commands.clone(),
            regions: self.regions.clone(),
            on_fatal: self.on_fatal.clone(),
        }
    }
}

impl<E: KvEngine> Results<E> {
    pub(crate) fn new(commands: &CommandQueue, regions: &Arc<Regions>, on_fatal: &OnFatal) -> Self {
        Results {
            finished: (0..commands.shards()).map(|_| Mutex::default()).collect(),
            commands: commands.clone(),
            regions: regions.clone(),
            on_fatal: on_fatal.clone(),
        }
    }

    pub(crate) fn shards(&self) -> usize {
        self.commands.shards()
    }

    pub(crate) fn shard_of(&self, region_id: u64) -> usize {
        self.commands.shard_of(region_id)
    }

    pub(crate) fn push(&self, shard: usize, finished: Finished<E>) {
        let mut waiting = self.finished[shard].lock();
        waiting.push(finished);
        let is_first = waiting.len() == 1;
        drop(waiting);
        if is_first {
            self.commands.submit_to(shard, Command::Finished, 0);
        }
    }

    pub(crate) fn take(&self, shard: usize, into: &mut VecDeque<Finished<E>>) {
        into.extend(self.finished[shard].lock().drain(..));
    }

    /// Returns whether the store is stopping and no longer takes results.
    pub(crate) fn is_closed(&self) -> bool {
        self.commands.is_closed()
    }

    /// Stops serving after a fatal error: the store may have lost votes or appends that it has
    /// acknowledged, so nothing may act on its state any more.
    pub(crate) fn fail(&self, error: &raftstore::Error) {
        self.regions.remove_all();
        self.commands.close();
        (self.on_fatal)(&error.to_string());
    }
}
