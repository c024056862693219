//! The catalog of a log: its task, its base backups, and what truncations have removed.
//!
//! It has no keys and no values, so it is never encrypted.

use std::collections::BTreeMap;

use log_format::internal::objects::ChainId;
use log_format::internal::own_task::CATALOG;
use serde::{Deserialize, Serialize};

use crate::archive::Archive;
use crate::{Error, Result};

const FORMAT: u32 = 1;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Catalog {
    format: u32,
    pub(crate) cluster_id: u64,
    /// The task has recorded the commits above this timestamp.
    pub(crate) start_ts: u64,
    /// The oldest comes first.
    pub(crate) bases: Vec<Base>,
    /// The number of flushes that were removed from the beginning of each chain, by its name.
    pub(crate) truncated: BTreeMap<String, u32>,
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
        }
    }

    /// Returns the number of flushes that were removed from the beginning of a chain.
    pub(crate) fn truncated_in(&self, chain: ChainId) -> u32 {
        self.truncated.get(&chain.name()).copied().unwrap_or(0)
    }

    /// Returns `None` if the storage has no catalog.
    pub(crate) fn read(archive: &Archive) -> Result<Option<Catalog>> {
        let bytes = archive.storage.read_all(CATALOG)?;
        bytes
            .map(|bytes| Catalog::parse(&bytes, &archive.name))
            .transpose()
    }

    fn parse(bytes: &[u8], name: &str) -> Result<Catalog> {
        let malformed = |error| Error::Damaged(format!("{name}: {CATALOG} is malformed: {error}"));

        let Versioned { format } = serde_json::from_slice(bytes).map_err(malformed)?;
        if format != FORMAT {
            return Err(Error::Unsupported(format!(
                "{name} has the format {format}, which needs a later version"
            )));
        }

        let Stored { catalog, crc64 } = serde_json::from_slice(bytes).map_err(malformed)?;
        if crc64.is_some_and(|stored| stored != catalog.checksum()) {
            return Err(Error::Damaged(format!(
                "{name}: {CATALOG} does not match its checksum; each base is a backup of its own"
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
        Ok(archive.storage.write_all(CATALOG, &self.encode())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        catalog.bases.push(Base {
            path: "base/11".to_owned(),
            settled_at: 11,
            ended_at: 15,
        });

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
