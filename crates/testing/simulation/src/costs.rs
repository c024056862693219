//! The virtual time that a store's work takes: fsyncs, bytes and computation.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use kvproto::eraftpb::Entry;
use kvproto::raft_serverpb::RaftLocalState;
use raft_log_engine::{Durability, LogBatch, MemoryLog, RaftLog, Result};
use runtime::{Rng, Stepper};

/// The speed of one incarnation of a store.
#[derive(Clone)]
pub(crate) struct Costs {
    stepper: Stepper,
    fsync: Duration,
    /// Of each Raft message that is sent, and so of each region that has work.
    message: Duration,
    /// Of each byte that is written to the log or read from its files. It is high, because the
    /// entries are small.
    byte: Duration,
}

impl Costs {
    /// Picks the costs. In half of the incarnations, work takes no time.
    pub(crate) fn choose(stepper: &Stepper, rng: &Rng) -> Costs {
        let scale = u64::from(rng.chance(1, 2));
        let below = |nanos: u64| Duration::from_nanos(scale * rng.below(nanos));
        Costs {
            stepper: stepper.clone(),
            fsync: below(4_000_000),
            message: below(100_000),
            byte: below(1_000),
        }
    }

    pub(crate) fn send(&self, messages: usize) {
        self.stepper.spend(self.message * messages as u32);
    }

    fn transfer(&self, bytes: usize) {
        self.stepper.spend(self.byte * bytes as u32);
    }
}

/// A Raft log whose calls block their thread.
#[derive(Clone)]
pub(crate) struct TimedLog(pub(crate) MemoryLog, pub(crate) Costs);

impl RaftLog for TimedLog {
    fn raft_state(&self, region_id: u64) -> Result<Option<RaftLocalState>> {
        self.0.raft_state(region_id)
    }

    fn indexes(&self, region_id: u64) -> Option<RangeInclusive<u64>> {
        self.0.indexes(region_id)
    }

    fn entry(&self, region_id: u64, index: u64) -> Result<Option<Entry>> {
        self.0.entry(region_id, index)
    }

    fn entries(&self, region_id: u64, indexes: Range<u64>, max_bytes: u64) -> Result<Vec<Entry>> {
        let entries = self.0.entries(region_id, indexes, max_bytes)?;
        self.1
            .transfer(entries.iter().map(|it| it.data.len()).sum());
        Ok(entries)
    }

    fn regions(&self) -> Vec<u64> {
        self.0.regions()
    }

    fn write(&self, batch: LogBatch, durability: Durability) -> Result<()> {
        self.1.transfer(batch.bytes());
        if durability == Durability::Synced {
            self.1.stepper.spend(self.1.fsync);
        }
        self.0.write(batch, durability)
    }

    fn sync(&self) -> Result<()> {
        self.1.stepper.spend(self.1.fsync);
        self.0.sync()
    }

    fn reclaim(&self) -> Result<Vec<u64>> {
        self.0.reclaim()
    }

    fn disk_usage(&self) -> u64 {
        self.0.disk_usage()
    }
}
