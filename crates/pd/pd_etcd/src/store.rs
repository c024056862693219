//! The state of the etcd store: keys with their versions, the log, and how changes are applied.
//!
//! Applying never fails: a change was either planned or read from disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use kvproto_messages::mvccpb::KeyValue;
use runtime::Instant;

use super::change::{EtcdChange, KeyWrite, Position};
use super::key_range::KeyRange;
use super::lease::Leases;
use super::live_keys::LiveKeys;
use super::{EtcdError, EtcdResult};

/// What a version counts towards the configured sizes, in addition to its key and value.
const VERSION_OVERHEAD: usize = 96;
/// An estimate of the further memory of a version: its entries in the map of keys, in the log and
/// in the blocks of live keys, and the rounding of their allocations. It counts only towards the
/// limits of memory, so that a configured size holds the same data in every release.
const VERSION_INDEX_BYTES: usize = 192;
/// How far PD's own writes may exceed the limits of live data. A client that fills the store must
/// not keep PD from saving its settings, roles and safe points.
const PD_RESERVE_BYTES: usize = 8 << 20;
/// A compaction is overdue once history has this many times its limit.
const OVERDUE_HISTORY_FACTOR: usize = 2;

/// The size limits of the etcd store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdLimits {
    /// The maximum bytes of live keys and values. Beyond it puts are rejected. Default 64 MiB.
    pub live_bytes_max: usize,
    /// The maximum bytes of history. Beyond it the oldest revisions are compacted. Default 32 MiB.
    pub history_bytes_max: usize,
    /// The maximum number of revisions in history. Beyond it the oldest are compacted. Default
    /// 100,000.
    pub history_revisions_max: usize,
    /// The maximum number of leases. Beyond it grants are rejected. Default 100,000.
    pub leases_max: usize,
    /// The maximum number of comparisons, and of operations in either branch, of a transaction.
    /// Default 128.
    pub txn_operations_max: usize,
    /// The maximum bytes of a response. Default 64 MiB.
    pub response_bytes_max: usize,
    /// Like `live_bytes_max` for the estimated memory of the keys and the leases. Tiny keys take
    /// three times their bytes. Default: no limit.
    pub live_memory_max: usize,
    /// Like `history_bytes_max` for the estimated memory. Default: no limit.
    pub history_memory_max: usize,
}

impl Default for EtcdLimits {
    fn default() -> Self {
        EtcdLimits {
            live_bytes_max: 64 << 20,
            history_bytes_max: 32 << 20,
            history_revisions_max: 100_000,
            leases_max: 100_000,
            txn_operations_max: 128,
            response_bytes_max: 64 << 20,
            live_memory_max: usize::MAX,
            history_memory_max: usize::MAX,
        }
    }
}

impl EtcdLimits {
    /// Returns every limit that is out of range, as field, value, minimum and maximum. Below the
    /// minimum, an election with its sessions would not fit. Above the maximum, one client could
    /// fill an old disk or a small machine, since all data is in memory.
    pub fn problems(&self) -> Vec<(&'static str, usize, usize, usize)> {
        const MIB: usize = 1 << 20;
        [
            ("live_bytes_max", self.live_bytes_max, MIB, 8192 * MIB),
            ("history_bytes_max", self.history_bytes_max, MIB, 8192 * MIB),
            (
                "history_revisions_max",
                self.history_revisions_max,
                1000,
                10_000_000,
            ),
            ("leases_max", self.leases_max, 16, 10_000_000),
            ("txn_operations_max", self.txn_operations_max, 8, 10_000),
            (
                "response_bytes_max",
                self.response_bytes_max,
                MIB,
                1024 * MIB,
            ),
        ]
        .into_iter()
        .filter(|(_, value, least, most)| !(least..=most).contains(&value))
        .collect()
    }
}

/// A key's state from one revision on.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Version {
    pub(super) position: Position,
    pub(super) create_revision: i64,
    /// Writes since the key was created.
    pub(super) count: i64,
    pub(super) lease: i64,
    /// None when the key was deleted.
    pub(super) value: Option<Vec<u8>>,
}

/// A key and its value at some revision, borrowed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Found<'a> {
    pub(super) key: &'a [u8],
    pub(super) create_revision: i64,
    pub(super) mod_revision: i64,
    pub(super) count: i64,
    pub(super) lease: i64,
    pub(super) value: &'a [u8],
}

impl<'a> Found<'a> {
    pub(super) fn of_version(key: &'a [u8], version: &'a Version) -> Option<Found<'a>> {
        Some(Found {
            key,
            create_revision: version.create_revision,
            mod_revision: version.position.revision,
            count: version.count,
            lease: version.lease,
            value: version.value.as_deref()?,
        })
    }

    pub(super) fn of_message(kv: &'a KeyValue) -> Found<'a> {
        Found {
            key: kv.get_key(),
            create_revision: kv.get_create_revision(),
            mod_revision: kv.get_mod_revision(),
            count: kv.get_version(),
            lease: kv.get_lease(),
            value: kv.get_value(),
        }
    }

    pub(super) fn to_message(self) -> KeyValue {
        let mut kv = KeyValue::default();
        kv.set_key(self.key.to_vec());
        kv.set_create_revision(self.create_revision);
        kv.set_mod_revision(self.mod_revision);
        kv.set_version(self.count);
        kv.set_lease(self.lease);
        kv.set_value(self.value.to_vec());
        kv
    }
}

/// An in-memory etcd store: versioned keys, their history, and leases.
#[derive(Debug)]
pub struct EtcdState {
    pub(super) limits: EtcdLimits,
    /// Versions by revision. Never an empty list.
    pub(super) keys: BTreeMap<Arc<[u8]>, Vec<Version>>,
    /// The keys whose last version is not a deletion.
    pub(super) live_keys: LiveKeys,
    /// The keys that each revision wrote, from the compacted revision on, without gaps.
    pub(super) log: VecDeque<LogEntry>,
    pub(super) revision: i64,
    pub(super) compacted: i64,
    /// The keys that may still have unreadable versions, some of them repeatedly. A compaction in
    /// progress has not reached them, or a crash has kept the last one from deleting their records.
    uncompacted_keys: Vec<Arc<[u8]>>,
    pub(super) leases: Leases,
    /// The current versions.
    live: Size,
    /// All versions.
    total: Size,
    /// The current versions at the time when the limits were set. They may exceed those limits.
    live_when_limited: Size,
}

/// The size of some versions.
#[derive(Clone, Copy, Debug, Default)]
struct Size {
    bytes: usize,
    versions: usize,
}

impl Size {
    fn add_version(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.versions += 1;
    }

    fn remove_version(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.versions -= 1;
    }

    /// Returns the estimated memory of the versions.
    fn memory(self) -> usize {
        self.bytes + self.versions * VERSION_INDEX_BYTES
    }
}

/// The keys that one revision wrote, in their order.
#[derive(Debug)]
pub(super) struct LogEntry {
    pub(super) revision: i64,
    pub(super) keys: Vec<Arc<[u8]>>,
    /// The indexes at which a key is smaller than the one before. Between them the keys are
    /// sorted. An operation writes its keys in order, so there is at most one for each operation.
    run_starts: Vec<usize>,
}

impl LogEntry {
    fn push(&mut self, key: Arc<[u8]>) {
        if self.keys.last().is_some_and(|last| *last > key) {
            self.run_starts.push(self.keys.len());
        }

        self.keys.push(key);
    }

    /// Returns the written keys within `range` in their order, without visiting the others.
    pub(super) fn keys_in(&self, range: &KeyRange) -> impl Iterator<Item = &Arc<[u8]>> {
        let starts = std::iter::once(0).chain(self.run_starts.iter().copied());
        let ends = self.run_starts.iter().copied().chain([self.keys.len()]);

        starts
            .zip(ends)
            .flat_map(move |(start, end)| range.select(&self.keys[start..end]))
    }
}

impl Default for EtcdState {
    fn default() -> Self {
        EtcdState::new(EtcdLimits::default())
    }
}

impl EtcdState {
    /// Creates an empty store.
    pub fn new(limits: EtcdLimits) -> EtcdState {
        EtcdState {
            limits,
            keys: BTreeMap::new(),
            live_keys: LiveKeys::default(),
            log: VecDeque::new(),
            revision: 1,
            compacted: 0,
            uncompacted_keys: Vec::new(),
            leases: Leases::default(),
            live: Size::default(),
            total: Size::default(),
            live_when_limited: Size::default(),
        }
    }

    /// Sets the limits. Data that already exceeds them stays until it is compacted or deleted.
    pub fn set_limits(&mut self, limits: EtcdLimits) {
        self.limits = limits;
        self.live_when_limited = self.live;
    }

    /// Returns the current limits.
    pub fn limits(&self) -> &EtcdLimits {
        &self.limits
    }

    /// Returns the latest revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the earliest readable revision; 0 before the first compaction.
    pub fn compacted(&self) -> i64 {
        self.compacted
    }

    /// Returns the leases.
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Returns the bytes of live keys and values.
    pub fn live_bytes(&self) -> usize {
        self.live.bytes
    }

    /// Returns the bytes of all data, including history.
    pub fn total_bytes(&self) -> usize {
        self.total.bytes
    }

    /// Returns how many more bytes of live keys and values a client may store.
    pub(super) fn free_bytes(&self) -> usize {
        let memory = self.live.memory() + self.leases.memory();

        let free_bytes = self.limits.live_bytes_max.saturating_sub(self.live.bytes);
        let free_memory = self.limits.live_memory_max.saturating_sub(memory);
        free_bytes.min(free_memory)
    }

    /// Returns how many more bytes of live keys and values PD itself may store.
    ///
    /// If the limits were set below the existing data, the reserve begins at the size of that data.
    /// Leases do not count, because clients can add them to a full store.
    pub(super) fn free_bytes_with_reserve(&self) -> usize {
        let existing = self.live_when_limited;
        let bytes_max = self.limits.live_bytes_max.max(existing.bytes);
        let memory_max = self.limits.live_memory_max.max(existing.memory());

        let free_bytes = bytes_max
            .saturating_add(PD_RESERVE_BYTES)
            .saturating_sub(self.live.bytes);
        let free_memory = memory_max
            .saturating_add(PD_RESERVE_BYTES)
            .saturating_sub(self.live.memory());
        free_bytes.min(free_memory)
    }

    /// Returns the current value of a key.
    pub fn get(&self, key: &[u8]) -> Option<KeyValue> {
        self.found(key).map(Found::to_message)
    }

    pub(super) fn found(&self, key: &[u8]) -> Option<Found<'_>> {
        let (key, versions) = self.keys.get_key_value(key)?;
        Found::of_version(key, versions.last()?)
    }

    /// Starts the TTL of the leases that were loaded from disk.
    pub fn begin(&mut self, now: Instant) {
        self.leases.begin(now);
    }

    /// Plans discarding history before `revision`.
    pub fn plan_compact(&self, revision: i64) -> EtcdResult<Vec<EtcdChange>> {
        if revision <= self.compacted {
            return Err(EtcdError::Compacted {
                compact_revision: self.compacted,
            });
        }
        if revision > self.revision {
            return Err(EtcdError::FutureRevision);
        }

        // A crash may lose the last deletions. Each key loses its oldest version first, so that no
        // deleted value comes back.
        let mut dropped = Vec::new();
        for key in self.keys_to_compact(revision) {
            let versions = self.keys.get(&key).map_or(&[][..], Vec::as_slice);
            let unreadable = &versions[..unreadable_before(versions, revision)];
            dropped.extend(unreadable.iter().map(|version| version.position));
        }
        Ok(vec![EtcdChange::Compact {
            revision,
            current: self.revision,
            dropped,
        }])
    }

    /// Returns the revision to compact at, if history exceeds its limits. It frees an eighth at a
    /// time, so that the work is amortized over many writes.
    pub fn compaction_due(&self) -> Option<i64> {
        self.compaction_beyond(1)
    }

    /// Like [`EtcdState::compaction_due`], but only if history is far beyond its limits. That
    /// happens when writes outrun the compactions, so the caller should admit no further write.
    pub fn compaction_overdue(&self) -> Option<i64> {
        self.compaction_beyond(OVERDUE_HISTORY_FACTOR)
    }

    /// Returns the revision to compact at, if history exceeds `factor` times one of its limits.
    fn compaction_beyond(&self, factor: usize) -> Option<i64> {
        let limits = &self.limits;
        let history_bytes = self.total.bytes - self.live.bytes;
        let history_memory = self.total.memory() - self.live.memory();

        let is_within = |used: usize, limit: usize| used <= limit.saturating_mul(factor);
        let is_within_limits = is_within(history_bytes, limits.history_bytes_max)
            && is_within(history_memory, limits.history_memory_max)
            && is_within(self.log.len(), limits.history_revisions_max);
        if is_within_limits {
            return None;
        }

        let entry = self.log.get((self.log.len() / 8).max(1))?;
        (entry.revision > self.compacted).then_some(entry.revision)
    }

    /// Returns the log entries from revision `from` on.
    pub(super) fn log_from(&self, from: i64) -> impl ExactSizeIterator<Item = &LogEntry> {
        let first = self.log.partition_point(|entry| entry.revision < from);

        self.log.range(first..)
    }

    /// Returns the keys that may have versions that are unreadable from `revision` on.
    fn keys_to_compact(&self, revision: i64) -> BTreeSet<Arc<[u8]>> {
        let entries = self.log.iter();
        let written = entries.take_while(|entry| entry.revision <= revision);
        written
            .flat_map(|entry| entry.keys.iter())
            .chain(&self.uncompacted_keys)
            .cloned()
            .collect()
    }

    /// Applies a planned or stored change.
    pub fn apply(&mut self, change: EtcdChange) {
        match change {
            EtcdChange::Write(position, write) => self.apply_write(position, write),
            EtcdChange::Compact {
                revision, current, ..
            } => {
                self.begin_compaction(revision, current);
                self.continue_compaction(usize::MAX);
            }
            EtcdChange::LeaseGrant {
                id,
                ttl,
                expires_at,
            } => self.leases.grant(id, ttl, expires_at),
            EtcdChange::LeaseRevoke(id) => self.leases.revoke(id),
            EtcdChange::LeaseRenew { id, expires_at } => self.leases.renew(id, expires_at),
        }
    }

    fn apply_write(&mut self, position: Position, write: KeyWrite) {
        let (key, version) = match write {
            KeyWrite::Put(mut kv) => {
                let version = Version {
                    position,
                    create_revision: kv.get_create_revision(),
                    count: kv.get_version(),
                    lease: kv.get_lease(),
                    value: Some(kv.take_value()),
                };
                (kv.take_key(), version)
            }
            KeyWrite::Delete(key) => {
                let version = Version {
                    position,
                    create_revision: 0,
                    count: 0,
                    lease: 0,
                    value: None,
                };
                (key, version)
            }
        };
        let key: Arc<[u8]> = match self.keys.get_key_value(key.as_slice()) {
            Some((known, _)) => Arc::clone(known),
            None => Arc::from(key),
        };
        let bytes = version_bytes(&key, &version);
        let versions = self.keys.entry(Arc::clone(&key)).or_default();
        if let Some(last) = versions.last() {
            assert!(
                last.position.revision < position.revision,
                "a key is written once per revision"
            );
            if last.value.is_some() {
                self.live.remove_version(version_bytes(&key, last));
            }
        }
        self.total.add_version(bytes);
        if version.value.is_some() {
            self.live.add_version(bytes);
            self.live_keys.put(&key);
        } else {
            self.live_keys.delete(&key);
        }
        self.leases.attach(&key, version.lease);
        let leaves_history = version.value.is_none() || !versions.is_empty();

        // Most keys have one version, and a `Vec` would begin with room for four.
        if versions.is_empty() {
            versions.reserve_exact(1);
        }
        versions.push(version);

        self.revision = self.revision.max(position.revision);
        // A version before the compaction is readable, but has no log entry.
        if position.revision >= self.compacted {
            match self.log.back_mut() {
                Some(entry) if entry.revision == position.revision => entry.push(key),
                _ => self.log.push_back(LogEntry {
                    revision: position.revision,
                    keys: vec![key],
                    run_starts: Vec::new(),
                }),
            }
        } else if leaves_history {
            self.uncompacted_keys.push(key);
        }
    }

    /// Applies the visible part of an [`EtcdChange::Compact`]: history before `revision` becomes
    /// unreadable. [`EtcdState::continue_compaction`] then frees it, which no read can tell.
    pub fn begin_compaction(&mut self, revision: i64, current: i64) {
        self.compacted = revision;
        self.revision = self.revision.max(current);

        let old_entries = self.log.partition_point(|entry| entry.revision < revision);
        for entry in self.log.drain(..old_entries) {
            self.uncompacted_keys.extend(entry.keys);
        }

        // The writes at `revision` stay readable, but not the versions that they have replaced.
        if let Some(entry) = self.log.front()
            && entry.revision == revision
        {
            self.uncompacted_keys.extend_from_slice(&entry.keys);
        }
    }

    /// Returns whether [`EtcdState::continue_compaction`] has keys left to visit.
    pub fn is_compacting(&self) -> bool {
        !self.uncompacted_keys.is_empty()
    }

    /// Frees the unreadable versions of up to `keys_max` keys.
    pub fn continue_compaction(&mut self, keys_max: usize) {
        for _ in 0..keys_max {
            let Some(key) = self.uncompacted_keys.pop() else {
                break;
            };
            self.drop_unreadable_versions(&key);
        }

        if self.uncompacted_keys.is_empty() {
            self.uncompacted_keys.shrink_to_fit();
        }
    }

    fn drop_unreadable_versions(&mut self, key: &[u8]) {
        let Some(versions) = self.keys.get_mut(key) else {
            return;
        };

        let count = unreadable_before(versions, self.compacted);
        for version in versions.drain(..count) {
            self.total.remove_version(version_bytes(key, &version));
        }

        if versions.is_empty() {
            self.keys.remove(key);
        } else if versions.len() <= versions.capacity() / 4 {
            // The limits count versions, so a key must not keep the room of dropped ones.
            versions.shrink_to_fit();
        }
    }
}

/// Returns how many of a key's versions are unreadable from `revision` on: those that were
/// overwritten by then, and a deletion before it.
fn unreadable_before(versions: &[Version], revision: i64) -> usize {
    let until = versions.partition_point(|version| version.position.revision <= revision);
    match until.checked_sub(1).and_then(|last| versions.get(last)) {
        None => 0,
        Some(last) if last.value.is_none() && last.position.revision < revision => until,
        Some(_) => until - 1,
    }
}

pub(super) fn version_bytes(key: &[u8], version: &Version) -> usize {
    let value = version.value.as_ref().map_or(0, Vec::len);
    write_bytes(key.len(), value)
}

/// Returns the accounted size of a key and its value.
pub(super) fn write_bytes(key: usize, value: usize) -> usize {
    key + value + VERSION_OVERHEAD
}
