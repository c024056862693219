//! Reports each client read to the region that serves it, for hot region statistics and load-based
//! split. The reads of write commands are not reported.

use std::fmt::Debug;
use std::sync::Arc;

use txn_types::Key;

use crate::Snapshot;

/// The receiver of a region's reads.
pub trait ReadMeter: Debug + Send + Sync {
    /// Returns whether the keys of the next read are wanted.
    fn wants_sample(&self) -> bool;

    /// Counts one read. `span` has the lowest and the highest key of a sampled one.
    fn record(&self, keys: u64, bytes: u64, span: Option<(Key, Key)>);
}

/// One read in progress. It counts only if it is finished.
pub struct MeteredRead {
    meter: Option<Arc<dyn ReadMeter>>,
    is_sampled: bool,
    keys: u64,
    bytes: u64,
    span: Option<(Key, Key)>,
}

impl MeteredRead {
    /// Begins a read from `snapshot`.
    pub fn begin(snapshot: &impl Snapshot) -> MeteredRead {
        let meter = snapshot.read_meter().cloned();
        MeteredRead {
            is_sampled: meter.as_ref().is_some_and(|it| it.wants_sample()),
            meter,
            keys: 0,
            bytes: 0,
            span: None,
        }
    }

    /// Counts a key and its value. `key` is called only for a sample, and returns the encoded key
    /// without a timestamp.
    #[inline]
    pub fn add(&mut self, bytes: usize, key: impl FnOnce() -> Key) {
        self.keys += 1;
        self.bytes += bytes as u64;
        if self.is_sampled {
            self.widen(key());
        }
    }

    /// Like [`add`](Self::add), for keys that come in order. The span of a long scan may end up to
    /// 63 keys early.
    #[inline]
    pub fn add_scanned(&mut self, bytes: usize, key: impl FnOnce() -> Key) {
        if self.keys < 64 || self.keys.is_multiple_of(64) {
            return self.add(bytes, key);
        }
        self.keys += 1;
        self.bytes += bytes as u64;
    }

    fn widen(&mut self, key: Key) {
        match &mut self.span {
            None => self.span = Some((key.clone(), key)),
            Some((lowest, _)) if key < *lowest => *lowest = key,
            Some((_, highest)) if key > *highest => *highest = key,
            Some(_) => {}
        }
    }

    /// Reports the read.
    pub fn finish(self) {
        if let Some(meter) = self.meter {
            meter.record(self.keys, self.bytes, self.span);
        }
    }
}
