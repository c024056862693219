//! The request counters of one replica. Requests only add to atomics; the first one after each
//! collection also lists the region, so that idle regions cost nothing.

use std::ops::AddAssign;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};

use kv::ReadMeter;
use kvproto::pdpb::QueryStats;
use parking_lot::Mutex;
use txn_types::Key;

/// Samples beyond this number between two collections are dropped.
const SAMPLES_MAX: usize = 256;

/// The lowest and the highest key of a read.
pub(super) type Span = (Key, Key);

/// The ids of the regions with traffic since the last collection.
pub(super) type Listed = Arc<Mutex<Vec<u64>>>;

/// A number of reads or of writes, and their keys and bytes.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub(super) struct Count {
    pub(super) requests: u64,
    pub(super) keys: u64,
    pub(super) bytes: u64,
}

#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub(super) struct Flow {
    pub(super) read: Count,
    pub(super) written: Count,
}

impl AddAssign for Flow {
    fn add_assign(&mut self, more: Flow) {
        for (sum, more) in [
            (&mut self.read, more.read),
            (&mut self.written, more.written),
        ] {
            sum.requests += more.requests;
            sum.keys += more.keys;
            sum.bytes += more.bytes;
        }
    }
}

impl Flow {
    /// PD only sums the kinds of reads and of writes, so each is reported as one kind.
    pub(super) fn queries(&self) -> QueryStats {
        let mut queries = QueryStats::default();
        queries.set_Get(self.read.requests);
        queries.set_Put(self.written.requests);
        queries
    }
}

#[derive(Debug, Default)]
struct Counter([AtomicU64; 3]);

impl Counter {
    fn add(&self, keys: u64, bytes: u64) {
        for (counter, more) in self.0.iter().zip([1, keys, bytes]) {
            counter.fetch_add(more, Relaxed);
        }
    }

    fn take(&self) -> Count {
        let [requests, keys, bytes] = self.0.each_ref().map(|it| it.swap(0, Relaxed));
        Count {
            requests,
            keys,
            bytes,
        }
    }
}

/// Counts for one key range and one role of the replica. A split or an election replaces it.
#[derive(Debug)]
pub(crate) struct Meter {
    region_id: u64,
    listed: Listed,
    is_listed: AtomicBool,
    read: Counter,
    written: Counter,
    /// One in this many reads is sampled; 0 for none.
    sampling: AtomicU64,
    samples: Mutex<Vec<Span>>,
}

impl Meter {
    pub(super) fn new(region_id: u64, listed: Listed) -> Meter {
        Meter {
            region_id,
            listed,
            is_listed: AtomicBool::new(false),
            read: Counter::default(),
            written: Counter::default(),
            sampling: AtomicU64::new(0),
            samples: Mutex::default(),
        }
    }

    pub(crate) fn record_write(&self, keys: usize, bytes: usize) {
        self.written.add(keys as u64, bytes as u64);
        self.list();
    }

    fn list(&self) {
        if !self.is_listed.load(SeqCst) && !self.is_listed.swap(true, SeqCst) {
            self.listed.lock().push(self.region_id);
        }
    }

    pub(super) fn take(&self) -> Flow {
        self.is_listed.store(false, SeqCst);
        Flow {
            read: self.read.take(),
            written: self.written.take(),
        }
    }

    /// Returns the samples so far, and samples one in `one_in` reads from now on, or none with 0.
    pub(super) fn take_samples(&self, one_in: u64) -> Vec<Span> {
        self.sampling.store(one_in, Relaxed);
        std::mem::take(&mut self.samples.lock())
    }
}

impl ReadMeter for Meter {
    fn wants_sample(&self) -> bool {
        let one_in = self.sampling.load(Relaxed);
        // Every n-th read would be the same key for a client that cycles through n keys.
        let scrambled = || {
            self.read.0[0]
                .load(Relaxed)
                .wrapping_mul(0x9e37_79b9_7f4a_7c15)
                >> 32
        };
        one_in > 0 && scrambled().is_multiple_of(one_in)
    }

    fn record(&self, keys: u64, bytes: u64, span: Option<Span>) {
        self.read.add(keys, bytes);
        self.list();
        if let Some(span) = span {
            let mut samples = self.samples.lock();
            if samples.len() < SAMPLES_MAX {
                samples.push(span);
            }
        }
    }
}
