//! The key ranges of the live SSTs, cached and indexed.
//!
//! RocksDB lists its files only all at once, and copies their metadata under the database mutex.
//! With this index, an estimate for one range costs time for the SSTs in that range, and the list
//! is copied once per flush or compaction at most.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use engine_traits::{Cf, EngineRange, Result};
use parking_lot::Mutex;
use rocksdb::LiveFile;
use rocksdb::properties::CURRENT_SUPER_VERSION_NUMBER;

use crate::blobs::BlobReferences;
use crate::database::Database;
use crate::sst_properties::SstProperties;

/// Returns the name of an SST without the slash that RocksDB puts before it.
pub(crate) fn file_name(file: &LiveFile) -> &str {
    file.name.trim_start_matches('/')
}

/// A live SST.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sst {
    pub(crate) name: String,
    pub(crate) first: Vec<u8>,
    /// Inclusive.
    pub(crate) last: Vec<u8>,
    /// The size of the file.
    pub(crate) bytes: u64,
    /// Read when an estimate first needs them.
    properties: OnceLock<SstProperties>,
}

impl Sst {
    fn new(file: LiveFile) -> Self {
        Sst {
            name: file_name(&file).to_owned(),
            first: file.start_key.unwrap_or_default(),
            last: file.end_key.unwrap_or_default(),
            bytes: file.size as u64,
            properties: OnceLock::new(),
        }
    }

    /// Returns the smallest range that contains all keys of the SST.
    pub(crate) fn range(&self) -> EngineRange {
        let after_last = [self.last.as_slice(), &[0]].concat();
        self.first.clone()..after_last
    }

    /// Returns `None` if the file cannot be read, usually because a compaction has just deleted it.
    pub(crate) fn properties(&self, database: &Database) -> Option<&SstProperties> {
        if let Some(properties) = self.properties.get() {
            return Some(properties);
        }

        let path = database.path().join(&self.name);
        let properties = SstProperties::read(&database.files.access.open(&path).ok()?)?;
        Some(self.properties.get_or_init(|| properties))
    }

    /// Returns `None` if the SST points to no blob, or cannot be read.
    pub(crate) fn blobs(&self, database: &Database) -> Option<&BlobReferences> {
        self.properties(database)?.blobs.as_deref()
    }
}

/// The SSTs of one column family.
#[derive(Default)]
pub(crate) struct SstIndex {
    /// Each run is sorted, and its SSTs do not overlap: a level, or one SST of level 0.
    runs: Vec<Vec<Sst>>,
}

impl SstIndex {
    /// Builds the index from SSTs with their levels.
    fn new(mut ssts: Vec<(i32, Sst)>) -> SstIndex {
        fn order((level, sst): &(i32, Sst)) -> (i32, &[u8], &[u8]) {
            (*level, &sst.first, &sst.last)
        }
        ssts.sort_unstable_by(|a, b| order(a).cmp(&order(b)));
        let mut index = SstIndex::default();
        let mut current_level = 0;
        for (level, sst) in ssts {
            match index.runs.last_mut() {
                Some(run) if level == current_level && level > 0 => run.push(sst),
                _ => index.runs.push(vec![sst]),
            }
            current_level = level;
        }
        index
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Sst> {
        self.runs.iter().flatten()
    }

    /// Returns the SSTs that overlap `[start, end)`.
    pub(crate) fn overlapping(&self, start: &[u8], end: &[u8]) -> impl Iterator<Item = &Sst> {
        self.runs.iter().flat_map(move |run| {
            let from = run.partition_point(|sst| &sst.last[..] < start);
            run[from..]
                .iter()
                .take_while(move |sst| &sst.first[..] < end)
        })
    }
}

/// The index of each column family, with the super version for which it was built.
#[derive(Default)]
pub(crate) struct SstIndexes([Mutex<Option<Cached>>; Cf::ALL.len()]);

type Cached = (u64, Arc<SstIndex>);

impl SstIndexes {
    /// Returns the current index of `cf`.
    pub(crate) fn get(&self, database: &Database, cf: Cf) -> Result<Arc<SstIndex>> {
        // Read before the files, so that a change in between causes another rebuild.
        let version = database.property(cf, CURRENT_SUPER_VERSION_NUMBER);
        let mut cached = self.0[cf.index()].lock();
        if let Some((_, index)) = cached.as_ref().filter(|it| it.0 >= version) {
            return Ok(index.clone());
        }

        // An SST that is still live keeps the properties that were read for it.
        let previous = cached.iter().flat_map(|(_, index)| index.all());
        let known: HashMap<_, _> = previous.map(|sst| (sst.name.as_str(), sst)).collect();
        let files = database.live_files(cf)?.into_iter();
        let ssts = files.map(|file| match known.get(file_name(&file)) {
            Some(sst) => (file.level, Sst::clone(sst)),
            None => (file.level, Sst::new(file)),
        });

        let index = Arc::new(SstIndex::new(ssts.collect()));
        *cached = Some((version, index.clone()));
        Ok(index)
    }
}

#[cfg(test)]
mod tests {
    use data_files::DataFiles;
    use rocksdb::FlushOptions;

    use super::*;
    use crate::Config;
    use crate::database::Role;

    #[test]
    fn finds_the_same_ssts_as_a_scan_of_all() {
        // Level 0 overlaps itself, and neighbours in a level may share a key.
        let layout = [
            (2, 6, 9),
            (0, 1, 8),
            (1, 4, 5),
            (0, 2, 3),
            (2, 0, 2),
            (1, 1, 1),
            (2, 2, 4),
        ];
        let ssts = layout.map(|(level, first, last): (i32, u8, u8)| {
            let sst = Sst {
                first: vec![first],
                last: vec![last],
                ..Sst::default()
            };
            (level, sst)
        });
        let index = SstIndex::new(ssts.into());
        assert_eq!(index.all().count(), 7);
        for (start, end) in (0..11).flat_map(|start| (start + 1..11).map(move |end| (start, end))) {
            let range = ([start], [end]);
            let found = index.overlapping(&range.0, &range.1);
            let mut found: Vec<_> = found.map(|sst| (sst.first[0], sst.last[0])).collect();
            let mut expected = Vec::from(layout.map(|(_, first, last)| (first, last)));
            expected.retain(|(first, last)| *first < end && start <= *last);
            found.sort_unstable();
            expected.sort_unstable();
            assert_eq!(found, expected, "[{start}, {end})");
        }
    }

    #[test]
    fn files_are_listed_again_only_after_they_have_changed() {
        let directory = tempfile::tempdir().unwrap();
        let database = Database::open(
            directory.path(),
            &Config::default(),
            Role::Standalone,
            DataFiles::plain(),
        )
        .unwrap();
        let (indexes, cf) = (SstIndexes::default(), database.cf(Cf::Write));
        let get = || indexes.get(&database, Cf::Write).unwrap();
        let empty = get();
        database.db().put_cf(cf, b"k", b"v").unwrap();
        assert!(Arc::ptr_eq(&empty, &get()));
        let options = FlushOptions::default();
        database.db().flush_cf_opt(cf, &options).unwrap();
        assert_eq!((empty.all().count(), get().all().count()), (0, 1));
    }
}
