//! The catalog of a log: its task, its base backups, and what truncations have removed.
//!
//! It has no keys and no values, so it is never encrypted.
//!
//! An object store has no locks, and commands may overlap or be killed. So any two versions of the
//! catalog can be merged. A command writes its version under a name of its own, then as `log.json`,
//! and then deletes the versions that it had read. A reader merges all that it finds.

use std::collections::{BTreeMap, BTreeSet};

use log_format::objects::{ChainId, FlushId};
use log_format::own_task::CATALOG;
use serde::{Deserialize, Serialize};

use crate::archive::Archive;
use crate::{Error, Result};

const FORMAT: u32 = 2;
pub(super) const BASE_DIRECTORY: &str = "base";
const VERSION_DIRECTORY: &str = "catalog";
const VERSION_SUFFIX: &str = ".json";

/// A number of flushes from the beginning of each chain, by the chain's name.
pub(crate) type ChainLengths = BTreeMap<String, u32>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Catalog {
    format: u32,
    pub(crate) cluster_id: u64,
    /// The task has recorded the commits above this timestamp.
    pub(crate) start_ts: u64,
    /// In the order of `settled_at`. None is older than `truncated_at`.
    pub(crate) bases: Vec<Base>,
    /// The flushes that were removed.
    pub(crate) truncated: ChainLengths,
    /// The log lacks what a base from before this timestamp would need.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) truncated_at: Option<u64>,
    /// The `settled_at` of each base that may have files, also if it is unfinished or truncated.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) directories: BTreeSet<u64>,
}

/// A full backup on which restores build.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Base {
    /// Its directory within the storage.
    pub(crate) path: String,
    /// The log's checkpoint had passed this timestamp when the backup began. So it has every write,
    /// range deletion and ingest up to here, and the log is folded from here on.
    pub(crate) settled_at: u64,
    /// It has nothing newer. Raw keys have no snapshot, so no earlier time can be restored from it.
    pub(crate) ended_at: u64,
    /// The flushes that were written before `settled_at` was allocated. It needs none of them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) preceding: ChainLengths,
}

impl Base {
    pub(crate) fn path_for(settled_at: u64) -> String {
        format!("{BASE_DIRECTORY}/{settled_at}")
    }

    pub(crate) fn follows(&self, flush: FlushId) -> bool {
        self.preceding.get(&flush.chain.name()) >= Some(&flush.number)
    }
}

#[derive(Deserialize)]
struct Versioned {
    format: u32,
}

/// The catalog's object. An altered timestamp would make a restore leave out changes.
#[derive(Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    catalog: Catalog,
    /// A catalog without it is valid.
    #[serde(default)]
    crc64: Option<String>,
}

impl Catalog {
    pub(crate) fn new(cluster_id: u64, start_ts: u64) -> Catalog {
        Catalog {
            format: FORMAT,
            cluster_id,
            start_ts,
            bases: Vec::new(),
            truncated: BTreeMap::new(),
            truncated_at: None,
            directories: BTreeSet::new(),
        }
    }

    /// Returns the number of flushes that were removed from the beginning of a chain.
    pub(crate) fn truncated_in(&self, chain: ChainId) -> u32 {
        self.truncated.get(&chain.name()).copied().unwrap_or(0)
    }

    /// Returns `None` if the storage has no catalog.
    pub(crate) fn read(archive: &Archive) -> Result<Option<Catalog>> {
        Ok(Catalog::read_versions(archive)?.0)
    }

    /// Also returns the names of the versions.
    fn read_versions(archive: &Archive) -> Result<(Option<Catalog>, Vec<String>)> {
        let read = |name: &str| {
            let bytes = archive.storage.read_all(name)?;
            let name = format!("{}: {name}", archive.name);
            bytes.map(|bytes| Catalog::parse(&bytes, &name)).transpose()
        };

        loop {
            let mut names = archive.storage.list(VERSION_DIRECTORY)?;
            names.retain(|name| name.ends_with(VERSION_SUFFIX));
            let names = Vec::from_iter(
                names
                    .iter()
                    .map(|name| format!("{VERSION_DIRECTORY}/{name}")),
            );

            // If one has vanished, the listing may lack the version that has replaced it.
            let versions: Result<Option<Vec<Catalog>>> =
                names.iter().map(|name| read(name)).collect();
            if let Some(versions) = versions? {
                let versions = versions.into_iter().chain(read(CATALOG)?);
                let merged = versions.map(Catalog::normalized).reduce(Catalog::merge);
                return Ok((merged, names));
            }
        }
    }

    fn merge(mut self, other: Catalog) -> Catalog {
        // A task that has failed to start may have used the destination before.
        if self.start_ts != other.start_ts {
            return std::cmp::max_by_key(self, other, |catalog| catalog.start_ts);
        }

        for (chain, length) in other.truncated {
            let own_length = self.truncated.entry(chain).or_default();
            *own_length = length.max(*own_length);
        }
        self.truncated_at = self.truncated_at.max(other.truncated_at);
        self.directories.extend(other.directories);
        self.bases.extend(other.bases);
        self.normalized()
    }

    fn normalized(mut self) -> Catalog {
        // Format 1 orders the bases by their ends, and its truncation has served the first.
        if self.format == 1 && !self.truncated.is_empty() {
            self.truncated_at = self.bases.first().map(|base| base.settled_at);
        }
        self.format = FORMAT;

        self.directories
            .extend(self.bases.iter().map(|base| base.settled_at));
        self.bases
            .retain(|base| Some(base.settled_at) >= self.truncated_at);
        self.bases.sort_by_key(|base| base.settled_at);
        self.bases.dedup();
        self
    }

    /// Changes the catalog of the task that has begun at `start_ts`, and returns the result.
    pub(crate) fn update(
        archive: &Archive,
        start_ts: u64,
        change: impl FnOnce(&mut Catalog),
    ) -> Result<Catalog> {
        let (catalog, replaced) = Catalog::read_versions(archive)?;

        let missing = || Error::Damaged(format!("the catalog of {} has disappeared", archive.name));
        let catalog = catalog.filter(|catalog| catalog.start_ts == start_ts);
        let mut catalog = catalog.ok_or_else(missing)?;

        change(&mut catalog);
        let catalog = catalog.normalized();
        catalog.write(archive)?;

        // A bucket may forbid deletions. The old versions then stay, and readers merge them.
        for name in replaced {
            if name != catalog.version_name() && archive.storage.delete(&name).is_err() {
                break;
            }
        }
        Ok(catalog)
    }

    fn version_name(&self) -> String {
        format!("{VERSION_DIRECTORY}/{}{VERSION_SUFFIX}", self.checksum())
    }

    fn parse(bytes: &[u8], name: &str) -> Result<Catalog> {
        let malformed = |error| {
            Error::Damaged(format!(
                "{name} is malformed: {error}; without it, the other versions of the catalog apply"
            ))
        };

        let Versioned { format } = serde_json::from_slice(bytes).map_err(malformed)?;
        if !(1..=FORMAT).contains(&format) {
            return Err(Error::Unsupported(format!(
                "{name} has the format {format}, which needs a later version"
            )));
        }

        let Stored { catalog, crc64 } = serde_json::from_slice(bytes).map_err(malformed)?;
        if crc64.is_some_and(|stored| stored != catalog.checksum()) {
            return Err(Error::Damaged(format!(
                "{name} does not match its checksum; each base is a backup of its own"
            )));
        }
        Ok(catalog)
    }

    /// Returns the CRC-64 of the other fields as compact JSON, in hexadecimal.
    fn checksum(&self) -> String {
        let mut digest = crc64fast::Digest::new();
        digest.write(&serde_json::to_vec(self).expect("its map has strings as keys"));

        format!("{:016x}", digest.sum64())
    }

    fn encode(&self) -> Vec<u8> {
        let stored = Stored {
            catalog: self.clone(),
            crc64: Some(self.checksum()),
        };

        serde_json::to_vec(&stored).expect("its map has strings as keys")
    }

    pub(crate) fn write(&self, archive: &Archive) -> Result<()> {
        let bytes = self.encode();

        archive.storage.write_all(&self.version_name(), &bytes)?;
        Ok(archive.storage.write_all(CATALOG, &bytes)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outage::Storages;
    use crate::{Location, Monitor};

    fn base_at(settled_at: u64) -> Base {
        Base {
            path: Base::path_for(settled_at),
            settled_at,
            ended_at: 99,
            preceding: ChainLengths::new(),
        }
    }

    #[test]
    fn update_within_another_one_is_kept() -> Result<()> {
        let directory = tempfile::tempdir().unwrap();
        let location = Location::new(directory.path().to_str().unwrap());

        Storages::without_cluster(&Monitor::new(), |storages, _stop| {
            let archive = Archive::open(storages, &location)?;
            Catalog::new(7, 10).write(&archive)?;

            Catalog::update(&archive, 10, |outer| {
                outer.bases.extend([base_at(11), base_at(13)]);

                let truncate = |inner: &mut Catalog| {
                    inner.bases.push(base_at(12));
                    inner.truncated_at = Some(12);
                };
                Catalog::update(&archive, 10, truncate).unwrap();
            })?;

            let catalog = Catalog::read(&archive)?.unwrap();
            assert_eq!(catalog.bases, [base_at(12), base_at(13)]);
            assert!(catalog.directories.contains(&11));
            Ok(())
        })
    }

    #[test]
    fn base_that_a_truncation_of_format_1_has_overtaken_is_dropped() {
        let mut catalog = Catalog::new(7, 10);
        catalog.format = 1;
        catalog.bases = vec![base_at(12), base_at(11)];
        catalog.truncated.insert("chain".to_owned(), 1);

        assert_eq!(catalog.normalized().bases, [base_at(12)]);
    }

    /// Logs have this text, so every later version must read it.
    #[test]
    fn format_1_has_this_text() {
        let text = concat!(
            r#"{"format":1,"cluster-id":7,"start-ts":10,"#,
            r#""bases":[{"path":"base/11","settled-at":11,"ended-at":15}],"#,
            r#""truncated":{"0000000000000abc00000004":3}}"#,
        );

        let catalog = Catalog::parse(text.as_bytes(), "log").unwrap();
        assert_eq!(serde_json::to_string(&catalog).unwrap(), text);
    }

    #[test]
    fn no_flipped_bit_yields_another_catalog() {
        let mut catalog = Catalog::new(7, 10);
        catalog.bases.push(base_at(11));

        let bytes = catalog.encode();
        assert_eq!(Catalog::parse(&bytes, "log").unwrap(), catalog);

        for bit in 0..bytes.len() * 8 {
            let mut altered = bytes.clone();
            altered[bit / 8] ^= 1 << (bit % 8);

            if let Ok(parsed) = Catalog::parse(&altered, "log") {
                assert_eq!(parsed, catalog, "bit {bit}");
            }
        }
    }
}
