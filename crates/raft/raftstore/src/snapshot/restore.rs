//! Restores a replica from a received snapshot.
//!
//! The data is in the KV engine, the log is in the log engine, and a crash can happen at any step:
//!
//! 1. The files are verified and stored under a path that a restart can find. Nothing has changed
//!    so far.
//! 2. One synced engine batch sets the region state to `Applying`, and records the new apply state
//!    and the matching Raft state. It also deletes the old data.
//! 3. The old log is deleted and that Raft state is written to the log, synced.
//! 4. The engine ingests the files.
//! 5. One synced batch sets the region state to `Normal`. The files are deleted.
//!
//! The restore holds the range latch of the old and the new range from step 2 on (ADR 0017).
//!
//! A restart that finds a region in between repeats steps 3 to 5. The peer does not respond to the
//! leader before the end.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use codec::bytes::decode_compact_bytes;
use data_files::{DataFiles, Obsolete, create_private_dir};
use engine_traits::{
    Cf, EngineIterator as _, IterOptions, KvEngine, WriteBatch as _, WriteOptions,
};
use fail::fail_point;
use kvproto_messages::metapb::Region;
use kvproto_messages::raft_serverpb::{
    PeerState, RaftApplyState, RaftLocalState, RaftSnapshotData, RegionLocalState,
};
use raft_log_engine::{Durability, LogBatch, LogChange, RaftLog};

use super::files::{self, SnapshotFiles};
use crate::term_history::TermHistory;
use crate::{Error, Result, states};

/// The file, next to the data files, that holds the snapshot's metadata.
const DESCRIPTION: &str = "message";
/// The size of one write batch of locks, in bytes.
const BATCH_BYTES: usize = 1 << 20;
/// A server keeps the files this far below its data directory, in `moving/received/REGION`.
const DIRECTORY_DEPTH: usize = 3;

/// The task that replaces a replica's data with a snapshot.
#[derive(Clone, Debug)]
pub struct Restore {
    /// Where the files are kept until they are ingested.
    pub(crate) dir: PathBuf,
    /// The region before the restore, if the peer was initialized.
    pub(crate) before: Option<Region>,
    /// The region state after the restore.
    pub(crate) state: RegionLocalState,
    pub(crate) progress: RaftApplyState,
    pub(crate) raft_state: RaftLocalState,
    /// The log changes of the round that accepted the snapshot.
    pub(crate) log: LogBatch,
    pub(crate) data: RaftSnapshotData,
    pub(crate) files: SnapshotFiles,
}

/// The result of a [`Restore`].
#[derive(Debug)]
pub struct Restored {
    pub(crate) region_id: u64,
    pub(crate) outcome: std::result::Result<(), Unusable>,
}

/// Why a snapshot could not be restored.
#[derive(Debug)]
pub(crate) enum Unusable {
    /// The problem was found before anything changed.
    Rejected(String),
    /// The problem was found after the old data was deleted.
    Broken(String),
}

impl Restore {
    /// Returns the region's id.
    #[must_use]
    pub fn region_id(&self) -> u64 {
        self.state.get_region().get_id()
    }

    /// Returns the region whose data the restore deletes, unless the replica has none yet.
    #[must_use]
    pub fn replaced_region(&self) -> Option<&Region> {
        self.before.as_ref()
    }

    /// Restores the snapshot, which may take long. It can be retried after
    /// [`engine_traits::Error::NoSpace`] or [`raft_log_engine::Error::Full`]; after any other error
    /// the state on disk is unknown.
    pub fn run(&self, engine: &impl KvEngine, log: &impl RaftLog) -> Result<Restored> {
        let region_id = self.region_id();
        let ended = |outcome| Ok(Restored { region_id, outcome });
        let mut state = self.state.clone();
        state.set_state(PeerState::Applying);
        // A retry after step 2 must keep the files: they are all that a restart has of the region.
        let has_begun = states::region_state(engine, region_id)?.as_ref() == Some(&state);
        if !has_begun {
            match self.persist_files(engine) {
                Err(Error::Corrupt { what, .. }) => {
                    super::remove_unused(&self.dir);
                    return ended(Err(Unusable::Rejected(what)));
                }
                persisted => persisted?,
            }
        }

        let regions = self.before.iter().chain([state.get_region()]);
        let ranges: Vec<_> = regions.map(super::data_range).collect();
        let latches = engine.range_latches();
        let _latch = latches.latch(&ranges);

        let restored_range = super::data_range(state.get_region());
        let _put = latches
            .put_watches()
            .begin_put(|watched| engine_traits::overlap(watched, &restored_range));

        if !has_begun {
            self.begin(engine, &state)?;
        }

        let paths = kept_paths(&self.dir, &self.data);
        log.write(self.log.clone(), Durability::Synced)?;
        let data_files = &self.files.data_files;
        match ingest_files(
            engine,
            self.state.get_region(),
            &self.data,
            &paths,
            data_files,
        ) {
            Err(
                Error::Corrupt { what, .. } | Error::Engine(engine_traits::Error::Corruption(what)),
            ) => return ended(Err(Unusable::Broken(what))),
            taken => taken?,
        }
        finish(engine, state, &self.dir)?;
        ended(Ok(()))
    }

    /// Step 2: records the restore and deletes the old data.
    fn begin(&self, engine: &impl KvEngine, state: &RegionLocalState) -> Result<()> {
        let region_id = self.region_id();
        let mut changes = engine.write_batch();
        if let Some(before) = &self.before {
            super::clear(before, &mut changes);
        }
        states::put_region_state(&mut changes, state)?;
        states::put_apply_state(&mut changes, region_id, &self.progress)?;
        states::put_restored_version(&mut changes, state.get_region());
        TermHistory::of(&self.data).save(&mut changes, region_id);
        let copy = states::to_bytes(region_id, &self.raft_state)?;
        changes.put(Cf::Raft, &keys::snapshot_raft_state_key(region_id), &copy);
        Ok(engine.write(changes, &WriteOptions::SYNCED)?)
    }

    /// Step 1: verifies and persists the files.
    fn persist_files(&self, engine: &impl KvEngine) -> Result<()> {
        let failed = |error| io_error(&self.dir, error);
        Obsolete::Snapshot.remove_tree(&self.dir).map_err(failed)?;
        create_private_dir(&self.dir).map_err(failed)?;
        let mut kept = Vec::new();
        for (number, path) in self.files.paths().iter().enumerate() {
            let Some(path) = path else {
                kept.push(None);
                continue;
            };
            let name = name(&self.dir, number);
            // The file system may not support hard links.
            if fs::hard_link(path, &name).is_err() {
                fs::copy(path, &name).map_err(failed)?;
            }
            let file = File::open(&name).map_err(failed)?;
            engine.sync_file(&file)?;
            kept.push(Some(name));
        }
        verify(engine, &self.data, &kept, &self.files.data_files)?;
        let description = self.dir.join(DESCRIPTION);
        let bytes = states::to_bytes(self.region_id(), &self.data)?;
        let written = self.files.data_files.write(&description, &bytes);
        written.map_err(failed)?;
        engine.sync_file(&File::open(&description).map_err(failed)?)?;

        // The old data is deleted next, so each directory that may be new must be durable by then.
        let dir = std::path::absolute(&self.dir).map_err(failed)?;
        for dir in dir.ancestors().take(DIRECTORY_DEPTH + 1) {
            engine.sync_file(&File::open(dir).map_err(failed)?)?;
        }
        Ok(())
    }
}

fn io_error(path: &Path, error: std::io::Error) -> Error {
    let what = format!("{}: {error}", path.display());
    match error.kind() {
        std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
            engine_traits::Error::NoSpace(what).into()
        }
        _ => engine_traits::Error::Io(what).into(),
    }
}

fn name(dir: &Path, number: usize) -> PathBuf {
    dir.join(number.to_string())
}

/// Returns the paths at which step 1 keeps the files, with `None` for an empty file.
fn kept_paths(dir: &Path, data: &RaftSnapshotData) -> Vec<Option<PathBuf>> {
    let described = data.get_meta().get_cf_files().iter().enumerate();
    let paths = described.map(|(n, file)| (file.get_size() > 0).then(|| name(dir, n)));
    paths.collect()
}

fn keys_outside_region(region_id: u64) -> Error {
    Error::corrupt(region_id, "snapshot has keys outside the region")
}

/// Checks that every file has the checksum given in the message, and only keys of the region.
fn verify(
    engine: &impl KvEngine,
    data: &RaftSnapshotData,
    paths: &[Option<PathBuf>],
    data_files: &DataFiles,
) -> Result<()> {
    let region = data.get_region();
    let region_id = region.get_id();
    let mut sorted = Vec::new();
    let described = data.get_meta().get_cf_files();
    for (described, path) in described.iter().zip(paths) {
        let Some(path) = path else {
            continue;
        };
        let found = files::digest(path, data_files).map_err(|error| io_error(path, error))?;
        if found != (described.get_size(), described.get_checksum()) {
            let cf = described.get_cf();
            let what = format!("invalid snapshot: checksum mismatch in {cf}");
            return Err(Error::corrupt(region_id, what));
        }
        if described.get_cf() == Cf::Lock.name() {
            read_plain(region, path, data_files, |_, _| Ok(()))?;
        } else {
            sorted.push(path.clone());
        }
    }
    let start = keys::data_key(region.get_start_key());
    let end = keys::data_end_key(region.get_end_key());
    match engine.files_lie_within(&sorted, &start, &end) {
        Ok(true) => Ok(()),
        Ok(false) => Err(keys_outside_region(region_id)),
        Err(engine_traits::Error::Corruption(what)) => Err(Error::corrupt(
            region_id,
            format!("invalid snapshot: {what}"),
        )),
        Err(error) => Err(error.into()),
    }
}

/// Step 4: ingests the files.
fn ingest_files(
    engine: &impl KvEngine,
    region: &Region,
    data: &RaftSnapshotData,
    paths: &[Option<PathBuf>],
    data_files: &DataFiles,
) -> Result<()> {
    let start = keys::data_key(region.get_start_key());
    let end = keys::data_end_key(region.get_end_key());
    for cf in Cf::DATA {
        // Delete the leftovers of an interrupted attempt or an earlier replica. Usually there are
        // none, and ingestion need not wait for a range deletion to be flushed.
        if has_data(engine, cf, &start, &end)? {
            let mut batch = engine.write_batch();
            batch.delete_range(cf, &start, &end);
            engine.write(batch, &WriteOptions::default())?;
        }
        let described = data.get_meta().get_cf_files().iter().zip(paths);
        let of_cf = described.filter(|(described, _)| described.get_cf() == cf.name());
        let of_cf: Vec<PathBuf> = of_cf.filter_map(|(_, path)| path.clone()).collect();
        match cf {
            Cf::Lock => {
                for path in of_cf {
                    write_plain(engine, region, &path, data_files)?;
                }
            }
            _ => engine.ingest(cf, &of_cf)?,
        }
    }
    Ok(())
}

fn has_data(engine: &impl KvEngine, cf: Cf, start: &[u8], end: &[u8]) -> Result<bool> {
    fail_point!("raftstore_range_not_cleared", |_| Ok(false));
    let within = IterOptions::between(start.to_vec(), end.to_vec());
    Ok(engine.iter(cf, within)?.seek_to_first()?)
}

/// Writes the contents of a lock file to the engine.
fn write_plain(
    engine: &impl KvEngine,
    region: &Region,
    path: &Path,
    data_files: &DataFiles,
) -> Result<()> {
    let mut batch = engine.write_batch();
    read_plain(region, path, data_files, |key, value| {
        batch.put(Cf::Lock, key, value);
        if batch.byte_size() >= BATCH_BYTES {
            let full = std::mem::replace(&mut batch, engine.write_batch());
            engine.write(full, &WriteOptions::default())?;
        }
        Ok(())
    })?;
    engine.write(batch, &WriteOptions::default())?;
    Ok(())
}

/// Passes all entries of a lock file to `take`.
fn read_plain(
    region: &Region,
    path: &Path,
    data_files: &DataFiles,
    mut take: impl FnMut(&[u8], &[u8]) -> Result<()>,
) -> Result<()> {
    let region_id = region.get_id();
    let broken =
        |error: codec::Error| Error::corrupt(region_id, format!("invalid snapshot: {error}"));
    let bytes = data_files
        .read(path)
        .map_err(|error| io_error(path, error))?;
    let start = keys::data_key(region.get_start_key());
    let end = keys::data_end_key(region.get_end_key());
    let mut rest = &bytes[..];
    loop {
        let key = decode_compact_bytes(&mut rest).map_err(broken)?;
        if key.is_empty() {
            return Ok(());
        }
        if key < &start[..] || key >= &end[..] {
            return Err(keys_outside_region(region_id));
        }
        take(key, decode_compact_bytes(&mut rest).map_err(broken)?)?;
    }
}

/// Step 5: marks the region as restored.
fn finish(engine: &impl KvEngine, state: RegionLocalState, dir: &Path) -> Result<()> {
    let region_id = state.get_region().get_id();
    let mut batch = engine.write_batch();
    states::put_region_state(&mut batch, &normal(state))?;
    super::forget_restore(region_id, &mut batch);
    engine.write(batch, &WriteOptions::SYNCED)?;
    // Leftovers are deleted at the next start.
    let _ = Obsolete::Snapshot.remove_tree(dir);
    Ok(())
}

/// Completes a restore that a crash interrupted, and returns the resulting region state.
pub(crate) fn resume(
    engine: &impl KvEngine,
    log: &impl RaftLog,
    dir: &Path,
    data_files: &DataFiles,
    state: RegionLocalState,
) -> Result<RegionLocalState> {
    let region_id = state.get_region().get_id();
    fail_point!("raftstore_snapshot_half_received", |_| Ok(normal(
        state.clone()
    )));
    let key = keys::snapshot_raft_state_key(region_id);
    let Some(copy) = engine.get(Cf::Raft, &key)? else {
        return match state.get_state() {
            PeerState::Applying => Err(Error::corrupt(region_id, "snapshot has no Raft state")),
            _ => Ok(state),
        };
    };
    let copy: RaftLocalState = states::parse(region_id, &copy)?;
    let saved = log.raft_state(region_id)?;
    let commit = copy.get_hard_state().commit;
    tracing::info!(region_id, commit, "resuming interrupted snapshot restore");
    if saved.is_none_or(|saved| saved.get_hard_state().commit < commit) {
        let mut batch = LogBatch::default();
        batch.push(region_id, LogChange::Remove);
        batch.push(region_id, LogChange::State(copy));
        log.write(batch, Durability::Synced)?;
    }
    // Earlier versions wrote the data and the state in one batch.
    if state.get_state() == PeerState::Applying {
        let bytes = data_files
            .read(&dir.join(DESCRIPTION))
            .map_err(|error| Error::corrupt(region_id, format!("snapshot metadata: {error}")))?;
        let data: RaftSnapshotData = states::parse(region_id, &bytes)?;
        let paths = kept_paths(dir, &data);
        verify(engine, &data, &paths, data_files)?;

        let range = super::data_range(state.get_region());
        let _latch = engine.range_latches().latch(&[range]);
        match ingest_files(engine, state.get_region(), &data, &paths, data_files) {
            // A corrupt SST in the range costs this replica, and must not keep the store down.
            Err(Error::Engine(engine_traits::Error::Corruption(what))) => {
                return Err(Error::corrupt(region_id, what));
            }
            ingested => ingested?,
        }
    }
    finish(engine, state.clone(), dir)?;
    Ok(normal(state))
}

/// Returns the state of a region that has all its data.
fn normal(mut state: RegionLocalState) -> RegionLocalState {
    state.set_state(PeerState::Normal);
    state
}
