//! What every part of a store knows about the shard that it belongs to. None of it changes.

use std::sync::Arc;

use crate::{Config, StoreContext, StoreMeta};

#[derive(Clone)]
pub(super) struct Shard {
    store_id: u64,
    index: usize,
    config: Arc<Config>,
    meta: Arc<StoreMeta>,
}

impl Shard {
    pub(super) fn new<L>(context: &StoreContext<L>, meta: Arc<StoreMeta>, index: usize) -> Self {
        Shard {
            store_id: context.store_id,
            index,
            config: context.config.clone(),
            meta,
        }
    }

    pub(super) fn store_id(&self) -> u64 {
        self.store_id
    }

    pub(super) fn index(&self) -> usize {
        self.index
    }

    pub(super) fn config(&self) -> &Config {
        &self.config
    }

    pub(super) fn meta(&self) -> &Arc<StoreMeta> {
        &self.meta
    }

    /// Returns whether this shard runs the region.
    pub(super) fn owns(&self, region_id: u64) -> bool {
        self.meta.shard_of(region_id) == self.index
    }

    /// Returns this shard's limit on outgoing snapshots, and on incoming ones.
    pub(super) fn snapshots_max(&self) -> usize {
        self.meta.share_of(self.config.snapshots_max as u64) as usize
    }
}
