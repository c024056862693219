//! A wrapper that measures the synced writes of a log.

use std::ops::{Range, RangeInclusive};

use kvproto_core::eraftpb::Entry;
use kvproto_core::raft_serverpb::RaftLocalState;
use prometheus::Histogram;
use runtime::Clock;

use crate::{Durability, LogBatch, RaftLog, Result};

/// A log that records the duration of each synced write in a histogram.
#[derive(Clone)]
pub struct TimedLog<L> {
    log: L,
    clock: Clock,
    seconds: Histogram,
}

impl<L> TimedLog<L> {
    /// Wraps `log`.
    pub fn new(log: L, clock: Clock, seconds: Histogram) -> Self {
        TimedLog {
            log,
            clock,
            seconds,
        }
    }
}

impl<L: RaftLog> RaftLog for TimedLog<L> {
    fn raft_state(&self, region_id: u64) -> Result<Option<RaftLocalState>> {
        self.log.raft_state(region_id)
    }

    fn indexes(&self, region_id: u64) -> Option<RangeInclusive<u64>> {
        self.log.indexes(region_id)
    }

    fn entry(&self, region_id: u64, index: u64) -> Result<Option<Entry>> {
        self.log.entry(region_id, index)
    }

    fn entries(&self, region_id: u64, indexes: Range<u64>, max_bytes: u64) -> Result<Vec<Entry>> {
        self.log.entries(region_id, indexes, max_bytes)
    }

    fn cached_entries(
        &self,
        region_id: u64,
        indexes: Range<u64>,
        max_bytes: u64,
    ) -> Option<Vec<Entry>> {
        self.log.cached_entries(region_id, indexes, max_bytes)
    }

    fn regions(&self) -> Vec<u64> {
        self.log.regions()
    }

    fn write(&self, batch: LogBatch, durability: Durability) -> Result<()> {
        let began = self.clock.now();
        self.log.write(batch, durability)?;
        if durability == Durability::Synced {
            self.seconds
                .observe((self.clock.now() - began).as_secs_f64());
        }
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        self.log.sync()
    }

    fn reclaim(&self) -> Result<Vec<u64>> {
        self.log.reclaim()
    }

    fn reclaim_all(&self) -> Result<()> {
        self.log.reclaim_all()
    }

    fn disk_usage(&self) -> u64 {
        self.log.disk_usage()
    }
}
