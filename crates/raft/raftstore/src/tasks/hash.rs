//! Computes the hash of a replica for a consistency check.

use std::sync::Arc;

use engine_traits::{Cf, EngineIterator as _, IterOptions, Iterable, KvEngine};
use kvproto_messages::metapb::Region;

use super::JobResult;

/// Hashes a region's data in an engine snapshot, given the context of the consistency check.
///
/// It must leave out whatever replicas delete on their own, such as old MVCC versions. It returns
/// `None` if this replica cannot be compared with the others.
pub type RegionHasher<S> =
    Arc<dyn Fn(&S, &Region, &[u8]) -> engine_traits::Result<Option<u32>> + Send + Sync>;

/// Hashes every key and value of a region. It is the default [`RegionHasher`].
///
/// # Errors
///
/// Fails if the data cannot be read.
pub(crate) fn hash_all_data(view: &impl Iterable, region: &Region) -> engine_traits::Result<u32> {
    let mut hasher = crc32fast::Hasher::new();
    for cf in Cf::DATA {
        let mut within = IterOptions::between(
            keys::data_key(region.get_start_key()),
            keys::data_end_key(region.get_end_key()),
        );
        within.fill_cache = false;
        hasher.update(cf.name().as_bytes());
        let mut entries = view.iter(cf, within)?;
        let mut more = entries.seek_to_first()?;
        while more {
            for bytes in [entries.key(), entries.value()] {
                hasher.update(&(bytes.len() as u64).to_be_bytes());
                hasher.update(bytes);
            }
            more = entries.next()?;
        }
    }
    Ok(hasher.finalize())
}

pub(crate) struct ComputeHash<E: KvEngine> {
    /// The engine snapshot, in which the region's applied index is `index`.
    pub(crate) view: E::Snapshot,
    pub(crate) region: Region,
    pub(crate) index: u64,
    pub(crate) context: Vec<u8>,
    pub(crate) hasher: RegionHasher<E::Snapshot>,
}

impl<E: KvEngine> ComputeHash<E> {
    pub(super) fn run(self) -> JobResult {
        let region_id = self.region.get_id();
        let hash = (self.hasher)(&self.view, &self.region, &self.context).unwrap_or_else(|error| {
            tracing::error!(region_id, %error, "failed to read region for a consistency check");
            None
        });
        JobResult::Hashed {
            region_id,
            index: self.index,
            hash,
        }
    }
}
