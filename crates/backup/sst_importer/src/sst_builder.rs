//! Builds and stages the SST of one column family, and checks the order and the range of its keys.

use std::sync::Arc;

use api_version::ApiVersion;
use engine_traits::{Cf, Compression, FileWriter, KvEngine};
use kvproto::import_sstpb::{Range, SSTMeta};
use raftstore::{SstId, StagedSsts, TempFile};
use txn_types::KeyRange;

use crate::delete_markers::{self, BelowMarker};
use crate::error::{Error, Result};
use crate::txn_entries::SharedKey;

/// The region for which a call stages files.
#[derive(Clone)]
pub(crate) struct Target<E> {
    pub(crate) engine: E,
    pub(crate) staged: Arc<StagedSsts>,
    /// The API version of the store.
    pub(crate) api_version: ApiVersion,
    pub(crate) region: KeyRange,
    pub(crate) meta: SSTMeta,
}

pub(crate) struct SstBuilder<E> {
    target: Target<E>,
    id: SstId,
    shared_key: SharedKey,
    /// `None` until the first entry.
    file: Option<(Box<dyn FileWriter>, TempFile)>,
    first_key: Vec<u8>,
    /// With the data prefix.
    last_key: Vec<u8>,
}

impl<E: KvEngine> SstBuilder<E> {
    pub(crate) fn new(target: &Target<E>, cf_name: &str) -> Result<Self> {
        let mut target = target.clone();
        target.meta.set_cf_name(cf_name.to_owned());
        Ok(SstBuilder {
            id: SstId::of(&target.meta).map_err(Error::Invalid)?,
            target,
            shared_key: SharedKey::Allowed,
            file: None,
            first_key: Vec::new(),
            last_key: vec![keys::DATA_PREFIX],
        })
    }

    pub(crate) fn cf(&self) -> Cf {
        self.id.cf()
    }

    /// Sets the rule for the entries that follow. Without one, all keys are allowed.
    pub(crate) fn set_shared_key(&mut self, rule: SharedKey) -> Result<()> {
        self.shared_key = rule.in_region(&self.target)?;
        Ok(())
    }

    /// Appends an entry, or a deletion. `key` has no data prefix.
    pub(crate) fn add(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        let Target {
            engine,
            staged,
            region,
            ..
        } = &self.target;
        if !region.contains(key) {
            return Err(Error::invalid("a key is outside the region"));
        }
        let (writer, _) = match &mut self.file {
            Some(_) if *key <= self.last_key[1..] => return Err(Error::invalid(UNORDERED)),
            Some(file) => file,
            none => {
                self.first_key = key.to_vec();
                let file = staged.temp_file()?;
                none.insert((
                    engine.create_file(self.id.cf(), file.path(), Compression::Lz4)?,
                    file,
                ))
            }
        };
        self.last_key.truncate(1);
        self.last_key.extend_from_slice(key);

        self.shared_key
            .check(engine, self.id.cf(), &self.last_key, value)?;

        Ok(match value {
            Some(value) => writer.put(&self.last_key, value),
            None => writer.delete(&self.last_key),
        }?)
    }

    /// Stages the file, unless it is empty. Returns its description, and its first and last key.
    pub(crate) fn finish(self, below_marker: BelowMarker) -> Result<Option<(SSTMeta, Range)>> {
        let Some((writer, file)) = self.file else {
            return Ok(None);
        };
        writer.finish()?;

        if self.id.cf() == Cf::Write && below_marker == BelowMarker::Rejected {
            delete_markers::check(&self.target, file.path())?;
        }

        self.target.staged.stage(file, &self.id)?;
        let mut range = Range::default();
        range.set_start(self.first_key);
        range.set_end(self.last_key[1..].to_vec());
        Ok(Some((self.target.meta, range)))
    }
}

pub(crate) const UNORDERED: &str = "keys must be in strictly ascending order";

#[cfg(test)]
pub(crate) mod tests {
    use data_files::DataFiles;
    use engine_mem::MemEngine;

    use super::*;

    /// Returns the target for a region from `b` to `y`.
    pub(crate) fn target(dir: &tempfile::TempDir) -> Target<MemEngine> {
        let mut meta = SSTMeta::default();
        meta.set_uuid(vec![7; 16]);
        Target {
            engine: MemEngine::new(),
            staged: StagedSsts::open(dir.path().to_owned(), DataFiles::plain()),
            api_version: ApiVersion::V1,
            region: KeyRange::new(b"b", b"y"),
            meta,
        }
    }

    /// Returns the entries of a staged file, without the data prefix.
    pub(crate) fn entries(target: &Target<MemEngine>, meta: &SSTMeta) -> Vec<(Vec<u8>, Vec<u8>)> {
        let (path, mut entries) = (target.staged.path(&SstId::of(meta).unwrap()), Vec::new());
        let mut visit = |key: &[u8], value: &[u8]| {
            entries.push((key[1..].to_vec(), value.to_vec()));
            true
        };
        target.engine.read_file(&path, b"", &mut visit).unwrap();
        entries
    }
}
