//! Turns the reads of whole ranges into copies and digests, and paces the digests.

use std::time::Duration;

use api_version::{ApiV2, KvFormat as _};
use change_feed::{RangeRead, ReadPurpose, Scanned};
use cluster_control::Digest;
use log_format::{RangeCopy, RangeDigest};
use runtime::Instant;
use txn_types::Key;

use crate::buffer::{Buffer, Source};
use crate::task::Task;

/// After a digest, a store rests for this many times as long as it took.
const REST_PER_WORK: u32 = 19;

/// A read in progress.
pub(crate) struct Reading {
    read: RangeRead,
    /// No other read of the chain has it.
    number: u64,
    entries: u64,
    digest: Digest,
}

impl Reading {
    pub(crate) fn new(read: RangeRead, number: u64) -> Reading {
        Reading {
            read,
            number,
            entries: 0,
            digest: Digest::default(),
        }
    }

    pub(crate) fn add(&mut self, task: &Task, source: Source, found: Scanned, buffer: &mut Buffer) {
        let (key, ts) = match &found {
            Scanned::Commit { key, commit_ts, .. } => (key, *commit_ts),
            Scanned::Raw { key, ts, .. } => (key, *ts),
            Scanned::Lock { .. } => return,
        };
        if !task.contains(key) {
            return;
        }

        match self.read.purpose {
            ReadPurpose::Digest => {
                if let Some(value) = lasting_value(&found)
                    && let Ok(user_key) = Key::raw_from_encoded(key)
                {
                    self.digest.add_pair(&user_key, value, 0);
                }
            }
            // An ingest may have brought it, and then no command has.
            ReadPurpose::Copy if ts > self.read.until => buffer.add_scanned(task, source, found),
            ReadPurpose::Copy => {
                let source = Source {
                    copy_number: Some(self.number),
                    ..source
                };

                let entries_before = buffer.entries;
                buffer.add_scanned(task, source, found);
                self.entries += buffer.entries - entries_before;
                buffer.copied_until = buffer.copied_until.max(self.read.until.into_inner());
            }
        }
    }

    pub(crate) fn finish(self, read: RangeRead, buffer: &mut Buffer) {
        match read.purpose {
            ReadPurpose::Copy => buffer.annex.copies.push(RangeCopy {
                number: self.number,
                entries: self.entries,
                range: read.range,
                from: read.from.into_inner(),
                until: read.until.into_inner(),
            }),
            ReadPurpose::Digest => buffer.annex.digests.push(RangeDigest {
                range: read.range,
                ts: read.from.into_inner(),
                pairs: self.digest.pairs,
                hash: self.digest.hash,
            }),
        }
    }
}

/// Returns `None` for a deletion, and for a value with a TTL, which a compaction may have removed.
fn lasting_value(found: &Scanned) -> Option<&[u8]> {
    match found {
        Scanned::Commit {
            write, long_value, ..
        } => write.short_value.as_deref().or(long_value.as_deref()),
        Scanned::Raw { stored, .. } => {
            let raw = ApiV2::decode_raw_value(stored).ok()?;
            (!raw.is_delete && raw.expire_ts.is_none()).then_some(raw.user_value)
        }
        Scanned::Lock { .. } => None,
    }
}

/// Visits the regions of a store once in each interval.
pub(crate) struct DigestPass {
    began_at: Instant,
    /// The ids of the regions that are left.
    unvisited: Vec<u64>,
    /// When the digest began that is being taken.
    working_since: Option<Instant>,
    rests_until: Instant,
}

impl DigestPass {
    pub(crate) fn new(now: Instant) -> DigestPass {
        DigestPass {
            began_at: now,
            unvisited: Vec::new(),
            working_since: None,
            rests_until: now,
        }
    }

    /// Notes that no range is being read.
    pub(crate) fn note_idle(&mut self, now: Instant) {
        if let Some(since) = self.working_since.take() {
            self.rests_until = now + (now - since) * REST_PER_WORK;
        }
    }

    /// Returns the region whose digest is due. An interval of zero turns the digests off.
    pub(crate) fn next_region(
        &mut self,
        now: Instant,
        interval: Duration,
        region_ids: impl Iterator<Item = u64>,
    ) -> Option<u64> {
        if interval.is_zero() || now < self.rests_until {
            return None;
        }

        if self.unvisited.is_empty() && now - self.began_at >= interval {
            self.began_at = now;
            self.unvisited.extend(region_ids);
        }

        let region_id = self.unvisited.pop()?;
        self.working_since = Some(now);
        Some(region_id)
    }
}
