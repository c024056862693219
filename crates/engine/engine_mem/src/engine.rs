//! The engine and its snapshots: a lock around the versioned store and its WAL.
//!
//! One lock protects both, so that the store and the WAL always agree on a sequence number. It is
//! held for one batch or one chunk of an iteration, never while a caller's code runs.

use std::fs::File;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use engine_traits::{
    BatchChanges, Cf, CfStats, CompactionFilterFactory, Compression, CorruptFile, EmptySpans,
    EngineIterator, EngineStats, EntryVisitor, Error, FileWriter, IterOptions, Iterable, KvEngine,
    Peekable, RangeLatches, ReadOptions, Result, Snapshot, SnapshotSpans, Verdict, WalBypassState,
    WriteBatch, WriteOptions, WritePressure,
};
use parking_lot::RwLock;

use crate::batch::{MemWriteBatch, Op};
use crate::ingest_file;
use crate::iterator::MemIterator;
use crate::log::Log;
use crate::versions::{Bytes, Horizon, Versioned};

/// Settings of a [`MemEngine`].
#[derive(Clone, Debug)]
pub struct Config {
    /// Bytes of non-durable batches at which the engine flushes everything, as a real engine does
    /// when its memtables are full. Default 32 MiB.
    pub flush_after_bytes: usize,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            flush_after_bytes: 32 << 20,
        }
    }
}

pub(crate) struct State {
    pub(crate) store: Versioned,
    log: Log,
}

pub(crate) struct Shared {
    pub(crate) state: RwLock<State>,
    pub(crate) horizon: Horizon,
    config: Config,
    writes: AtomicU64,
    failing: AtomicBool,
    full: AtomicBool,
    reports_wal_bypass: AtomicBool,
    pressure: RwLock<Option<WritePressure>>,
    /// One in this many cache-only reads misses; 0 means never.
    miss_every: AtomicU64,
    /// Number of cache-only reads.
    memory_reads: AtomicU64,
    /// By column family.
    filters: [OnceLock<CompactionFilterFactory>; Cf::ALL.len()],
    range_latches: RangeLatches,
    empty_spans: EmptySpans,
}

/// An in-memory engine that can simulate crashes and disk faults. Clones share the engine.
#[derive(Clone)]
pub struct MemEngine {
    shared: Arc<Shared>,
}

impl Default for MemEngine {
    fn default() -> Self {
        MemEngine::new()
    }
}

impl MemEngine {
    /// Creates an empty engine.
    pub fn new() -> Self {
        MemEngine::with_config(Config::default())
    }

    /// Creates an empty engine with the given settings.
    pub fn with_config(config: Config) -> Self {
        let state = State {
            store: Versioned::default(),
            log: Log::default(),
        };
        let shared = Shared {
            state: RwLock::new(state),
            horizon: Horizon::default(),
            config,
            writes: AtomicU64::new(0),
            failing: AtomicBool::new(false),
            full: AtomicBool::new(false),
            reports_wal_bypass: AtomicBool::new(false),
            pressure: RwLock::default(),
            miss_every: AtomicU64::new(0),
            memory_reads: AtomicU64::new(0),
            filters: Default::default(),
            range_latches: RangeLatches::default(),
            empty_spans: EmptySpans::default(),
        };
        // A crash falls back to the contents at the WAL's base, so the base is registered as a
        // reader.
        shared.horizon.register(0);
        MemEngine {
            shared: Arc::new(shared),
        }
    }

    /// Returns the engine that a crash at this moment would leave: exactly the durable data. This
    /// engine is unchanged.
    pub fn crash(&self) -> MemEngine {
        self.crash_keeping(0)
    }

    /// Like [`crash`](Self::crash), but a prefix of the unsynced WAL batches also survives. `seed`
    /// chooses how many, from none to all.
    pub fn crash_torn(&self, seed: u64) -> MemEngine {
        let unsynced = self.unsynced_batches();
        self.crash_keeping((mix(seed) % (unsynced as u64 + 1)) as usize)
    }

    /// Returns the number of WAL batches that a crash may lose.
    pub fn unsynced_batches(&self) -> usize {
        self.shared.state.read().log.unsynced()
    }

    /// Sets whether every write and sync fails with an I/O error. A failed write is not visible to
    /// readers.
    pub fn fail_writes(&self, failing: bool) {
        self.shared.failing.store(failing, Ordering::SeqCst);
    }

    /// Sets whether every write and sync fails because the disk is full.
    pub fn fill_disk(&self, full: bool) {
        self.shared.full.store(full, Ordering::SeqCst);
    }

    /// Sets the compaction backlog that the engine reports. It does not delay writes.
    pub fn set_write_pressure(&self, pressure: Option<WritePressure>) {
        *self.shared.pressure.write() = pressure;
    }

    /// Sets whether the engine reports that it writes past its WAL. What a crash loses is the same.
    pub fn report_wal_bypass(&self, is_reported: bool) {
        let reports_wal_bypass = &self.shared.reports_wal_bypass;
        reports_wal_bypass.store(is_reported, Ordering::SeqCst);
    }

    /// Makes one in `reads` cache-only point reads and seeks ([`ReadOptions::only_cached`]) fail as
    /// if it needed a file; 0 disables this.
    pub fn miss_every(&self, reads: u64) {
        self.shared.miss_every.store(reads, Ordering::SeqCst);
    }

    fn crash_keeping(&self, tail: usize) -> MemEngine {
        let survivor = MemEngine::with_config(self.shared.config.clone());
        {
            let state = self.shared.state.read();
            let mut fresh = survivor.shared.state.write();
            let base = state.store.dump(state.log.base_seq());
            for ops in std::iter::once(base).chain(state.log.surviving(tail)) {
                let seq = fresh.store.apply(&ops, &survivor.shared.horizon);
                fresh.log.append(seq, ops.into(), true);
            }
            survivor.shared.make_durable(&mut fresh, Log::sync);
        }
        survivor
    }

    fn check_disk(&self) -> Result<()> {
        if self.shared.failing.load(Ordering::SeqCst) {
            return Err(Error::Io("disk write failed (injected)".into()));
        }
        if self.shared.full.load(Ordering::SeqCst) {
            return Err(Error::NoSpace("the disk is full (injected)".into()));
        }
        Ok(())
    }

    fn snapshot_now(&self) -> MemSnapshot {
        // Under the read lock: see the argument in `versions`.
        let state = self.shared.state.read();
        MemSnapshot {
            reader: Arc::new(Reader::new(&self.shared, state.store.last_seq())),
        }
    }
}

impl Shared {
    fn read_memory(&self) -> Result<()> {
        let every = self.miss_every.load(Ordering::SeqCst);
        if every == 0 {
            return Ok(());
        }
        let before = self.memory_reads.fetch_add(1, Ordering::SeqCst);
        if before % every == every - 1 {
            return Err(Error::NotCached);
        }
        Ok(())
    }

    fn apply(&self, batch: MemWriteBatch, opts: &WriteOptions) {
        let mut state = self.state.write();

        if !batch.is_empty() {
            let seq = state.store.apply(&batch.ops, &self.horizon);
            state.log.append(seq, batch.ops.into(), !opts.disable_wal);
            self.writes.fetch_add(1, Ordering::Relaxed);
        }

        if opts.sync {
            self.make_durable(&mut state, Log::sync);
        } else if state.log.bytes() > self.config.flush_after_bytes {
            self.make_durable(&mut state, |log| log.flush(&Cf::ALL));
        }
    }

    /// Changes durability and moves the registration of the log's base along.
    fn make_durable(&self, state: &mut State, change: impl FnOnce(&mut Log)) {
        let before = state.log.base_seq();
        change(&mut state.log);
        let after = state.log.base_seq();
        if after != before {
            self.horizon.register(after);
            self.horizon.release(before);
            state.store.prune(&self.horizon);
        }
    }
}

/// Returns the operations that one compaction's filter produces for a range.
fn filtered(
    store: &Versioned,
    cf: Cf,
    (start, end): (Option<&[u8]>, Option<&[u8]>),
    factory: &CompactionFilterFactory,
) -> Vec<Op> {
    if start.zip(end).is_some_and(|(start, end)| start >= end) {
        return Vec::new();
    }
    let mut filter = factory();
    let lower = start.map_or(Bound::Unbounded, Bound::Included);
    let upper = end.map_or(Bound::Unbounded, Bound::Excluded);
    store
        .forward(cf, store.last_seq(), (lower, upper), usize::MAX)
        .into_iter()
        .filter_map(|(key, value)| match filter(&key, &value) {
            Verdict::Keep => None,
            Verdict::Remove => Some(Op::Delete(cf, key)),
            Verdict::Replace(value) => Some(Op::Put(cf, key, value.into())),
        })
        .collect()
}

/// Spreads a seed over all bits (the finaliser of splitmix64).
fn mix(seed: u64) -> u64 {
    let mut z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// A registered sequence number, which pins the versions visible at it.
pub(crate) struct Reader {
    shared: Arc<Shared>,
    seq: u64,
}

impl Reader {
    /// The caller holds the state's lock.
    fn new(shared: &Arc<Shared>, seq: u64) -> Self {
        shared.horizon.register(seq);
        Reader {
            shared: shared.clone(),
            seq,
        }
    }

    /// Fails if this cache-only read should miss.
    pub(crate) fn read_memory(&self) -> Result<()> {
        self.shared.read_memory()
    }

    pub(crate) fn with_store<R>(&self, f: impl FnOnce(&Versioned, u64) -> R) -> R {
        f(&self.shared.state.read().store, self.seq)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.shared.horizon.release(self.seq);
    }
}

/// A point-in-time view of a [`MemEngine`].
#[derive(Clone)]
pub struct MemSnapshot {
    reader: Arc<Reader>,
}

impl Peekable for MemSnapshot {
    fn get_with<R>(
        &self,
        cf: Cf,
        key: &[u8],
        opts: &ReadOptions,
        f: impl FnOnce(&[u8]) -> R,
    ) -> Result<Option<R>> {
        if opts.only_cached {
            self.reader.read_memory()?;
        }
        let value: Option<Bytes> = self.reader.with_store(|store, seq| store.get(cf, key, seq));
        Ok(value.map(|value| f(&value)))
    }
}

impl Iterable for MemSnapshot {
    type Iter = MemIterator;

    fn iter(&self, cf: Cf, opts: IterOptions) -> Result<MemIterator> {
        MemIterator::new(self.reader.clone(), cf, opts)
    }
}

impl Snapshot for MemSnapshot {
    fn empty_spans(&self) -> Option<SnapshotSpans<'_>> {
        Some(self.reader.shared.empty_spans.at(self.reader.seq))
    }
}

impl Peekable for MemEngine {
    fn get_with<R>(
        &self,
        cf: Cf,
        key: &[u8],
        opts: &ReadOptions,
        f: impl FnOnce(&[u8]) -> R,
    ) -> Result<Option<R>> {
        self.snapshot_now().get_with(cf, key, opts, f)
    }
}

impl Iterable for MemEngine {
    type Iter = MemIterator;

    fn iter(&self, cf: Cf, opts: IterOptions) -> Result<MemIterator> {
        self.snapshot_now().iter(cf, opts)
    }
}

impl KvEngine for MemEngine {
    type Snapshot = MemSnapshot;
    type WriteBatch = MemWriteBatch;

    fn snapshot(&self) -> MemSnapshot {
        self.snapshot_now()
    }

    fn write_batch(&self) -> MemWriteBatch {
        MemWriteBatch::default()
    }

    fn write(&self, batch: MemWriteBatch, opts: &WriteOptions) -> Result<()> {
        if opts.sync && opts.disable_wal {
            return Err(Error::InvalidArgument(
                "a write without write-ahead log cannot be synced".into(),
            ));
        }
        self.check_disk()?;

        let shared = &self.shared;
        let deleted: Vec<_> = batch.ops.iter().filter_map(Op::deleted_range).collect();
        let _latch = (!deleted.is_empty()).then(|| shared.range_latches.latch(&deleted));

        let put_watches = shared.range_latches.put_watches();
        let _put = put_watches.begin_put(|range| batch.ops.iter().any(|op| op.puts_into(range)));

        let mut changed_keys = BatchChanges::default();
        for op in &batch.ops {
            op.record_change(&mut changed_keys);
        }

        let sequence = || shared.state.read().store.last_seq();
        shared
            .empty_spans
            .track_write(changed_keys, || shared.apply(batch, opts), sequence);
        Ok(())
    }

    fn write_or_keep(&self, batch: &mut MemWriteBatch, opts: &WriteOptions) -> Result<()> {
        // Check first, so that the batch is intact after the error.
        self.check_disk()?;
        self.write(std::mem::take(batch), opts)
    }

    fn sync_wal(&self) -> Result<()> {
        self.check_disk()?;
        let mut state = self.shared.state.write();
        self.shared.make_durable(&mut state, Log::sync);
        Ok(())
    }

    fn flush(&self, cfs: &[Cf]) -> Result<()> {
        self.check_disk()?;
        let mut state = self.shared.state.write();
        self.shared.make_durable(&mut state, |log| log.flush(cfs));
        Ok(())
    }

    /// There are no files; obsolete versions are dropped with the last reader that sees them. The
    /// changes of a filter are as durable as an unsynced write, and are made again after a crash.
    fn compact_range(&self, cf: Cf, start: Option<&[u8]>, end: Option<&[u8]>) -> Result<()> {
        let shared = &self.shared;
        let mut state = shared.state.write();
        if let Some(factory) = shared.filters[cf.index()].get() {
            let ops = filtered(&state.store, cf, (start, end), factory);
            if !ops.is_empty() {
                let seq = state.store.apply(&ops, &shared.horizon);
                state.log.append(seq, ops.into(), true);
            }
        }
        state.store.prune(&shared.horizon);
        Ok(())
    }

    fn filter_compactions(&self, cf: Cf, factory: CompactionFilterFactory) -> Result<()> {
        if !Cf::DATA.contains(&cf) {
            return Err(Error::InvalidArgument(format!("{cf} holds no data")));
        }
        self.shared.filters[cf.index()]
            .set(factory)
            .map_err(|_| Error::InvalidArgument(format!("{cf} has a filter already")))
    }

    /// There are no files, so none lies inside the range.
    fn delete_files_in_range(&self, _cf: Cf, _start: &[u8], _end: &[u8]) -> Result<()> {
        Ok(())
    }

    fn write_file(
        &self,
        _cf: Cf,
        path: &Path,
        entries: &mut impl EngineIterator,
        max_bytes: u64,
    ) -> Result<()> {
        ingest_file::write(path, entries, max_bytes)?;
        self.check_disk()
    }

    fn create_file(
        &self,
        _cf: Cf,
        path: &Path,
        _compression: Compression,
    ) -> Result<Box<dyn FileWriter>> {
        Ok(ingest_file::Writer::new(path))
    }

    fn read_file(&self, path: &Path, start: &[u8], visit: &mut EntryVisitor<'_>) -> Result<()> {
        let mut goes_on = true;
        ingest_file::read(path, |key, value| {
            if let Some(value) = value.filter(|_| goes_on && key >= start) {
                goes_on = visit(key, value);
            }
        })
    }

    fn ingest_atomically(&self, files: &[(Cf, &Path)]) -> Result<()> {
        let mut batch = self.write_batch();
        for &(cf, path) in files {
            ingest_file::read(path, |key, value| match value {
                Some(value) => batch.put(cf, key, value),
                None => batch.delete(cf, key),
            })?;
        }
        self.write(batch, &WriteOptions::SYNCED)
    }

    fn files_lie_within(&self, files: &[PathBuf], start: &[u8], end: &[u8]) -> Result<bool> {
        let mut within = true;
        for path in files {
            ingest_file::read(path, |key, _| within &= start <= key && key < end)?;
        }
        Ok(within)
    }

    /// Unlike RocksDB, this leaves out the keys that the files delete.
    fn key_bounds_of_files(&self, files: &[PathBuf]) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        let mut bounds: Option<(Vec<u8>, Vec<u8>)> = None;

        for path in files {
            self.read_file(path, b"", &mut |key, _| {
                let (first, last) = bounds.get_or_insert_with(|| (key.to_vec(), key.to_vec()));

                if key < first.as_slice() {
                    key.clone_into(first);
                } else if key > last.as_slice() {
                    key.clone_into(last);
                }
                true
            })?;
        }
        Ok(bounds)
    }

    fn corrupt_files(&self) -> Vec<CorruptFile> {
        Vec::new()
    }

    fn delete_corrupt_file(&self, file: &CorruptFile) -> Result<()> {
        self.delete_files_in_range(file.cf, &file.range.start, &file.range.end)
    }

    fn sync_file(&self, _file: &File) -> Result<()> {
        self.check_disk()
    }

    fn approximate_size(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
        Ok(self.shared.state.read().store.measure(cf, start, end).1)
    }

    fn approximate_keys(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
        Ok(self.shared.state.read().store.measure(cf, start, end).0)
    }

    fn wal_bypass(&self) -> Option<WalBypassState> {
        if !self.shared.reports_wal_bypass.load(Ordering::SeqCst) {
            return None;
        }

        let state = self.shared.state.read();
        Some(WalBypassState {
            last_sequence: state.store.last_seq(),
            last_flushed_sequence: state.log.base_seq(),
            bypassed_bytes: state.log.logged_bytes(),
        })
    }

    fn write_pressure(&self) -> Option<WritePressure> {
        self.shared.pressure.read().clone()
    }

    fn range_latches(&self) -> &RangeLatches {
        &self.shared.range_latches
    }

    fn disk_usage(&self) -> Result<u64> {
        let state = self.shared.state.read();
        Ok((state.store.bytes() + state.log.bytes()) as u64)
    }

    fn memory_usage(&self) -> u64 {
        let state = self.shared.state.read();
        (state.store.bytes() + state.log.bytes()) as u64
    }

    fn stats(&self) -> EngineStats {
        let state = self.shared.state.read();
        let cf_stats = |cf| CfStats {
            estimated_keys: state.store.key_count(cf) as u64,
            ..CfStats::new(cf)
        };
        EngineStats {
            cfs: Cf::ALL.into_iter().map(cf_stats).collect(),
            writes: self.shared.writes.load(Ordering::Relaxed),
            wal_syncs: state.log.syncs(),
            wal_bytes: state.log.logged_bytes(),
            ..EngineStats::default()
        }
    }
}
