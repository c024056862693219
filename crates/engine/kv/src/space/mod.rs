//! Disk space management for every [`Engine`](crate::Engine): admission of writes when space is
//! low, and freeing the space of deleted ranges.

mod destroy;
mod gate;
mod reclaim;

use std::sync::Arc;

use engine_traits::{Cf, CompactionFilter, CompactionFilterFactory, KvEngine, Verdict};
use keys::DATA_PREFIX_KEY;

pub(crate) use destroy::overtaken_by_put;
pub use destroy::{DeleteAll, Deleted, DestroyQueue, Destroyer, watched_snapshot};
pub use gate::{DiskGate, DiskStatus};

/// Installs a compaction filter factory for `cf`. The filters get encoded keys and never see local
/// keys. It can be set once per column family while the engine is open.
pub fn filter_compactions<E: KvEngine>(
    engine: &E,
    cf: Cf,
    factory: CompactionFilterFactory,
) -> crate::Result<()> {
    let data_only = move || -> CompactionFilter {
        let mut filter = factory();
        Box::new(move |key, value| match key.strip_prefix(DATA_PREFIX_KEY) {
            Some(key) => filter(key, value),
            None => Verdict::Keep,
        })
    };
    Ok(engine.filter_compactions(cf, Arc::new(data_only))?)
}
