//! Generates the files of a Raft snapshot from an engine snapshot.

use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Weak;

use codec::bytes::encode_compact_bytes;
use data_files::DataFiles;
use engine_traits::{Cf, EngineIterator, IterOptions, Iterable, KvEngine};
use kvproto_messages::eraftpb::Snapshot;
use kvproto_messages::metapb::Region;
use kvproto_messages::raft_serverpb::{RaftSnapshotData, SnapshotCFFile};

use super::VERSION;
use super::files::{self, OwnedDir, SnapshotFiles};
use crate::log::Position;
use crate::term_history::TermHistory;
use crate::{Result, members, states};

/// Maximum bytes of keys and values in one file.
const FILE_BYTES_MAX: u64 = 100 << 20;
/// Entries between two checks for cancellation.
const CANCEL_CHECK_ENTRIES: u32 = 1024;

/// The task that generates a snapshot for a region.
pub struct MakeSnapshot<E: KvEngine> {
    pub(crate) view: E::Snapshot,
    pub(crate) region: Region,
    pub(crate) data_files: DataFiles,
    /// The region's applied position in `view`.
    pub(crate) applied: Position,
    /// Cannot be upgraded once the snapshot is cancelled.
    pub(crate) wanted: Weak<()>,
}

/// The result of [`MakeSnapshot::run`].
#[derive(Debug)]
pub struct MadeSnapshot {
    pub(crate) region_id: u64,
    pub(crate) wanted: Weak<()>,
    /// `None` if the generation failed or was cancelled.
    pub(crate) made: Option<(Snapshot, SnapshotFiles)>,
}

impl<E: KvEngine> MakeSnapshot<E> {
    /// Creates `dir` and writes the files into it. This may take long, and ends early if the region
    /// cancels the snapshot. A failure is logged, and the region requests the snapshot again.
    pub fn run(self, engine: &E, dir: PathBuf) -> MadeSnapshot {
        let region_id = self.region.get_id();
        let made = match self.write(engine, dir) {
            Ok(made) => Some(made),
            Err(_) if self.wanted.strong_count() == 0 => None,
            Err(error) => {
                tracing::warn!(region_id, %error, "failed to generate snapshot");
                None
            }
        };
        MadeSnapshot {
            region_id,
            wanted: self.wanted,
            made,
        }
    }

    fn write(&self, engine: &E, dir: PathBuf) -> Result<(Snapshot, SnapshotFiles)> {
        let failed =
            |error: std::io::Error| engine_traits::Error::Io(format!("snapshot files: {error}"));
        let dir = OwnedDir::create(dir).map_err(failed)?;
        let mut data = RaftSnapshotData::default();
        data.set_region(self.region.clone());
        data.set_version(VERSION);
        let mut paths = Vec::new();
        for cf in Cf::DATA {
            let mut entries = self.entries(cf)?;
            let mut more = entries.seek_to_first()?;
            // An empty column family is listed too.
            loop {
                let mut described = SnapshotCFFile::default();
                described.set_cf(cf.name().to_owned());
                let mut written = None;
                if more {
                    let path = dir.path().join(format!("{}_{cf}", paths.len()));
                    match cf {
                        Cf::Lock => write_plain(&path, &mut entries, &self.data_files)?,
                        _ => engine.write_file(cf, &path, &mut entries, FILE_BYTES_MAX)?,
                    }
                    let (size, checksum) =
                        files::digest(&path, &self.data_files).map_err(failed)?;
                    described.set_size(size);
                    described.set_checksum(checksum);
                    written = Some(path);
                }
                data.set_file_size(data.get_file_size() + described.get_size());
                data.mut_meta().mut_cf_files().push(described);
                paths.push(written);
                more = entries.valid();
                if !more {
                    break;
                }
            }
        }

        let history = TermHistory::for_sending(&self.view, self.region.get_id(), self.applied);
        history.attach(&mut data);

        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = self.applied.index;
        metadata.term = self.applied.term;
        metadata.set_conf_state(members::conf_state(&self.region));
        snapshot.data = states::to_bytes(self.region.get_id(), &data)?.into();

        let files = SnapshotFiles::new(paths, self.data_files.clone(), dir);
        Ok((snapshot, files))
    }

    fn entries(&self, cf: Cf) -> Result<Cancellable<<E::Snapshot as Iterable>::Iter>> {
        let mut within = IterOptions::between(
            keys::data_key(self.region.get_start_key()),
            keys::data_end_key(self.region.get_end_key()),
        );
        within.fill_cache = false;
        Ok(Cancellable {
            entries: self.view.iter(cf, within)?,
            wanted: self.wanted.clone(),
            until_check: CANCEL_CHECK_ENTRIES,
        })
    }
}

fn write_plain(
    path: &Path,
    entries: &mut impl EngineIterator,
    data_files: &DataFiles,
) -> engine_traits::Result<()> {
    let failed = |error| engine_traits::Error::Io(format!("{}: {error}", path.display()));
    let file = data_files.create(path).map_err(failed)?;
    let mut file = BufWriter::new(file);
    let mut bytes = Vec::new();
    while entries.valid() {
        bytes.clear();
        encode_compact_bytes(&mut bytes, entries.key());
        encode_compact_bytes(&mut bytes, entries.value());
        file.write_all(&bytes).map_err(failed)?;
        entries.next()?;
    }
    bytes.clear();
    encode_compact_bytes(&mut bytes, b"");
    file.write_all(&bytes).map_err(failed)?;
    file.flush().map_err(failed)
}

/// An iterator that fails once the snapshot is cancelled.
struct Cancellable<I> {
    entries: I,
    wanted: Weak<()>,
    until_check: u32,
}

impl<I: EngineIterator> EngineIterator for Cancellable<I> {
    fn seek(&mut self, key: &[u8]) -> engine_traits::Result<bool> {
        self.entries.seek(key)
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> engine_traits::Result<bool> {
        self.entries.seek_for_prev(key)
    }

    fn seek_to_first(&mut self) -> engine_traits::Result<bool> {
        self.entries.seek_to_first()
    }

    fn seek_to_last(&mut self) -> engine_traits::Result<bool> {
        self.entries.seek_to_last()
    }

    fn next(&mut self) -> engine_traits::Result<bool> {
        self.until_check -= 1;
        if self.until_check == 0 {
            self.until_check = CANCEL_CHECK_ENTRIES;
            if self.wanted.strong_count() == 0 {
                let what = "snapshot generation was cancelled".to_owned();
                return Err(engine_traits::Error::Engine(what));
            }
        }
        self.entries.next()
    }

    fn prev(&mut self) -> engine_traits::Result<bool> {
        self.entries.prev()
    }

    fn valid(&self) -> bool {
        self.entries.valid()
    }

    fn key(&self) -> &[u8] {
        self.entries.key()
    }

    fn value(&self) -> &[u8] {
        self.entries.value()
    }
}
