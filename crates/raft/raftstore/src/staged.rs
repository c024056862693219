//! The SSTs that clients have staged on this store for an `IngestSST` entry.
//!
//! A file is written under a temporary name, and gets the name of its [`SstId`] when it is complete
//! and synced. It is deleted in one of these cases:
//!
//! - Its entry is applied, and the apply state is synced.
//! - The store's replica has left the file's epoch. No entry that names it can take effect.
//! - No client has asked to ingest it for [`KEPT_FOR`].

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fmt, io};

use data_files::{DataFiles, Obsolete, create_private_dir};
use engine_traits::{Cf, KvEngine};
use kv::region_error;
use kvproto_messages::import_sstpb::SSTMeta;
use kvproto_messages::metapb::RegionEpoch;
use parking_lot::Mutex;
use runtime::Instant;

use crate::{Rejection, rejections};

/// How long an unused file is kept while its region keeps the epoch.
const KEPT_FOR: Duration = Duration::from_secs(24 * 3600);
/// The subdirectory of unfinished files.
const TEMP: &str = "temp";

/// The identity of a staged SST. It is bound to one epoch of one region.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SstId {
    uuid: u128,
    region_id: u64,
    conf_ver: u64,
    version: u64,
    cf: Cf,
}

impl SstId {
    /// Returns the identity of the file that `meta` describes, or why it is malformed.
    pub fn of(meta: &SSTMeta) -> Result<SstId, String> {
        let (uuid, cf) = (meta.get_uuid(), meta.get_cf_name());
        let uuid = uuid
            .try_into()
            .map_err(|_| format!("the uuid of an SST has {} bytes, not 16", uuid.len()))?;
        Ok(SstId {
            uuid: u128::from_be_bytes(uuid),
            region_id: meta.get_region_id(),
            conf_ver: meta.get_region_epoch().get_conf_ver(),
            version: meta.get_region_epoch().get_version(),
            cf: Cf::from_name(cf)
                .filter(|cf| matches!(cf, Cf::Default | Cf::Write))
                .ok_or_else(|| format!("an SST cannot be ingested into column family {cf:?}"))?,
        })
    }

    /// Returns the region for which the file is staged.
    #[must_use]
    pub fn region_id(&self) -> u64 {
        self.region_id
    }

    /// Returns the column family, which is `default` or `write`.
    #[must_use]
    pub fn cf(&self) -> Cf {
        self.cf
    }

    fn parse(name: &str) -> Option<SstId> {
        let parts: Vec<_> = name.strip_suffix(".sst")?.split('_').collect();
        let [uuid, region_id, conf_ver, version, cf] = parts[..] else {
            return None;
        };
        Some(SstId {
            uuid: u128::from_str_radix(uuid, 16).ok()?,
            region_id: region_id.parse().ok()?,
            conf_ver: conf_ver.parse().ok()?,
            version: version.parse().ok()?,
            cf: Cf::from_name(cf)?,
        })
    }
}

/// Formats the file name.
impl fmt::Display for SstId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SstId {
            uuid,
            region_id,
            conf_ver,
            version,
            cf,
        } = self;
        write!(f, "{uuid:032x}_{region_id}_{conf_ver}_{version}_{cf}.sst")
    }
}

/// The directory of a store's staged SSTs. It must be on the file system of the engine.
pub struct StagedSsts {
    dir: PathBuf,
    data_files: DataFiles,
    next_temp: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The files that a pending proposal of this store names.
    proposed: BTreeSet<SstId>,
    /// When a sweep first saw each file since its last proposal.
    unused_since: BTreeMap<SstId, Instant>,
}

/// The path of an unfinished file, which is deleted on drop.
pub struct TempFile(PathBuf);

impl TempFile {
    /// Returns the path. The caller creates the file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        // It may be staged by now, or may never have been created.
        let _ = Obsolete::TempFile.remove(&self.0);
    }
}

impl StagedSsts {
    /// Opens the directory, which is created with the first file, and deletes unfinished files.
    #[must_use]
    pub fn open(dir: PathBuf, data_files: DataFiles) -> Arc<StagedSsts> {
        if let Err(error) = Obsolete::TempFile.remove_tree(&dir.join(TEMP)) {
            tracing::warn!(dir = %dir.display(), %error, "failed to remove unfinished files");
        }

        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let is_staged = entry.file_name().to_str().and_then(SstId::parse).is_some();

            // The engine links a file while it ingests it. Any other file stays, and is reported.
            if !is_staged && entry.path().is_file() {
                let _ = Obsolete::IngestLink.remove(&entry.path());
            }
        }

        Arc::new(StagedSsts {
            dir,
            data_files,
            next_temp: AtomicU64::new(0),
            state: Mutex::default(),
        })
    }

    /// Returns the way to open the staged and the temporary files.
    pub fn data_files(&self) -> &DataFiles {
        &self.data_files
    }

    /// Returns the path that a staged file has.
    pub fn path(&self, id: &SstId) -> PathBuf {
        self.dir.join(id.to_string())
    }

    /// Returns an unused temporary path.
    pub fn temp_file(&self) -> io::Result<TempFile> {
        let temp = self.dir.join(TEMP);
        if !temp.exists() {
            create_private_dir(&temp)?;
            File::open(self.dir.join(".."))?.sync_all()?;
        }
        let number = self.next_temp.fetch_add(1, Ordering::Relaxed);
        Ok(TempFile(temp.join(number.to_string())))
    }

    /// Stages a complete, synced file durably. It replaces a file of the same identity.
    pub fn stage(&self, file: TempFile, id: &SstId) -> io::Result<()> {
        fs::rename(file.path(), self.path(id))?;
        File::open(&self.dir)?.sync_all()
    }

    /// Verifies the checksums of staged files, which reads them whole. A missing file is left to
    /// the proposal, which tells the client that its request is stale.
    ///
    /// Returns the first and the last key of the files, without the data prefix.
    ///
    /// # Errors
    /// [`engine_traits::Error::Corruption`] if a file is corrupt, or the error of reading it.
    pub fn verify(
        &self,
        engine: &impl KvEngine,
        ids: &[SstId],
    ) -> engine_traits::Result<Option<(Vec<u8>, Vec<u8>)>> {
        let failed = |error: io::Error| engine_traits::Error::Io(format!("staged SST: {error}"));

        // The engine reads links, because a repeated request may ingest and delete a file.
        let mut links = Vec::new();
        for id in ids {
            let path = self.path(id);
            let link = self.temp_file().map_err(failed)?;
            // The file system may not support hard links.
            let copy = |_| fs::copy(&path, link.path()).map(drop);
            match fs::hard_link(&path, link.path()).or_else(copy) {
                Ok(()) => links.push(link),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(failed(error)),
            }
        }

        let paths: Vec<_> = links.iter().map(|link| link.path().to_owned()).collect();
        let without_prefix =
            |key: Vec<u8>| key.strip_prefix(keys::DATA_MIN_KEY).map(<[u8]>::to_vec);

        let problem = match engine.key_bounds_of_files(&paths) {
            Ok(None) => return Ok(None),
            Ok(Some((first, last))) => match without_prefix(first).zip(without_prefix(last)) {
                Some(bounds) => return Ok(Some(bounds)),
                None => "it has keys without the data prefix".to_owned(),
            },
            Err(engine_traits::Error::Corruption(problem)) => problem,
            Err(error) => return Err(error),
        };
        Err(engine_traits::Error::Corruption(format!(
            "a staged SST is corrupt and must be staged again: {problem}"
        )))
    }

    /// Returns the staged files.
    pub fn list(&self) -> Vec<SstId> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let ids = entries.filter_map(|entry| SstId::parse(entry.file_name().to_str()?));
        ids.collect()
    }

    /// Deletes the files that clients have abandoned. `epoch_of` returns the epoch of this store's
    /// replica of a region, also of a removed one. Without a replica the file is kept: the store
    /// may lag behind the split that creates the region.
    pub fn sweep(&self, now: Instant, epoch_of: impl Fn(u64) -> Option<RegionEpoch>) {
        let mut kept = BTreeSet::new();
        for id in self.list() {
            let is_past = |it: RegionEpoch| it.conf_ver > id.conf_ver || it.version > id.version;
            let is_obsolete = epoch_of(id.region_id).is_some_and(is_past);
            let mut state = self.state.lock();
            let is_expired = now >= *state.unused_since.entry(id).or_insert(now) + KEPT_FOR;
            if (is_obsolete || is_expired) && !state.proposed.contains(&id) {
                // The lock keeps a proposal from finding the file meanwhile.
                self.remove(&id);
            } else {
                kept.insert(id);
            }
        }
        let unused_since = &mut self.state.lock().unused_since;
        unused_since.retain(|id, _| kept.contains(id));
    }

    pub(crate) fn remove(&self, id: &SstId) {
        if let Err(error) = Obsolete::StagedSst.remove(&self.path(id)) {
            tracing::warn!(file = %id, %error, "failed to remove a staged SST");
        }
    }

    /// Reserves files for one proposal. A repeated request finds them reserved, or deleted.
    pub(crate) fn reserve(self: &Arc<Self>, ids: Vec<SstId>) -> Result<Reservation, Rejection> {
        let mut state = self.state.lock();
        if let Some(id) = ids.iter().find(|id| state.proposed.contains(id)) {
            return Err(rejections::invalid(id.region_id, "ingest file conflict"));
        }
        if !ids.iter().all(|id| self.path(id).exists()) {
            return Err(region_error::stale_command().into());
        }
        for id in &ids {
            state.proposed.insert(*id);
            state.unused_since.remove(id);
        }
        let staged = self.clone();
        Ok(Reservation { staged, ids })
    }
}

/// The files of a pending proposal, which are released on drop.
pub(crate) struct Reservation {
    staged: Arc<StagedSsts>,
    ids: Vec<SstId>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let proposed = &mut self.staged.state.lock().proposed;
        proposed.retain(|id| !self.ids.contains(id));
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    fn stage(staged: &StagedSsts, region_id: u64, version: u64) -> SstId {
        let (uuid, conf_ver, cf) = (7, 1, Cf::Write);
        let id = SstId {
            uuid,
            region_id,
            conf_ver,
            version,
            cf,
        };
        let file = staged.temp_file().unwrap();
        fs::write(file.path(), "entries").unwrap();
        staged.stage(file, &id).unwrap();
        id
    }

    #[test]
    fn i01_sweep_keeps_every_file_that_an_entry_may_still_name() {
        let dir = tempfile::tempdir().unwrap();
        let (staged, clock) = (
            StagedSsts::open(dir.path().join("import"), DataFiles::plain()),
            VirtualClock::new(),
        );
        let [_behind, current, ahead] = [4, 5, 6].map(|version| stage(&staged, 1, version));
        let unborn = stage(&staged, 2, 5);
        let sweep = || {
            let mut epoch = RegionEpoch::default();
            (epoch.conf_ver, epoch.version) = (1, 5);
            staged.sweep(clock.now(), |region_id| {
                (region_id == 1).then(|| epoch.clone())
            });
            BTreeSet::from_iter(staged.list())
        };
        assert_eq!(sweep(), [current, ahead, unborn].into());

        clock.advance(KEPT_FOR);
        // The proposal's outcome may be undetermined, so the file's time starts again.
        drop(staged.reserve(vec![current]).unwrap());
        assert_eq!(sweep(), [current].into());
        let _proposed = staged.reserve(vec![current]).unwrap();
        for _ in 0..2 {
            clock.advance(KEPT_FOR);
            assert_eq!(sweep(), [current].into());
        }
    }

    #[test]
    fn restart_keeps_only_finished_files() {
        let dir = tempfile::tempdir().unwrap();
        let staged = StagedSsts::open(dir.path().to_owned(), DataFiles::plain());
        let id = stage(&staged, 1, 1);
        let unfinished = staged.temp_file().unwrap();
        fs::write(unfinished.path(), "half").unwrap();
        fs::write(staged.path(&id).with_extension("sst.taken"), "link").unwrap();
        assert_eq!(
            StagedSsts::open(dir.path().to_owned(), DataFiles::plain()).list(),
            [id]
        );
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
