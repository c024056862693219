//! Sizes the block cache: its configured capacity, less what the memory quotas have borrowed.

use std::sync::Arc;
use std::time::Duration;

use engine_rocks::{BlockCache, RocksEngine};
use futures::FutureExt as _;
use futures::future::select;
use node_config::MemoryQuotas;
use parking_lot::Mutex;
use runtime::Timer;
use store_tasks::NodeContext;

/// How long the cache may keep memory that a quota has borrowed. A task resizes the cache, so that
/// no request pays for an eviction.
const RESIZE_INTERVAL: Duration = Duration::from_millis(200);

/// Resizes the block cache of `engine` until the node stops, also after an online change.
pub(super) fn lend_to_quotas(node: &NodeContext, engine: &RocksEngine) {
    let planned_bytes = node.controller.config().memory_plan().block_cache;
    let resizer = Arc::new(CacheResizer {
        cache: engine.block_cache(),
        quotas: node.memory.clone(),
        planned_bytes: Mutex::new(planned_bytes),
    });

    let changed = resizer.clone();
    node.controller
        .subscribe(&["storage.block-cache.capacity"], move |config| {
            changed.set_planned_bytes(config.memory_plan().block_cache);
        });

    let resizing = resizer.run(node.runtime.timer.clone());
    let until_stop = select(resizing.boxed(), node.tasks_stop().wait());
    drop(node.runtime.spawner.spawn(until_stop.map(drop)));
}

struct CacheResizer {
    cache: BlockCache,
    quotas: MemoryQuotas,
    /// The configured capacity. Its lock also orders the changes of the cache's capacity.
    planned_bytes: Mutex<u64>,
}

impl CacheResizer {
    /// The task has a timer only while the cache lends memory, so it never wakes an idle server.
    async fn run(self: Arc<Self>, timer: Timer) {
        loop {
            self.quotas.until_borrowing().await;

            loop {
                timer.sleep(RESIZE_INTERVAL).await;

                let lent_bytes = self.resize();
                if lent_bytes == 0 {
                    break;
                }
            }
        }
    }

    /// Gives the cache what the quotas leave of its capacity. Returns the bytes that it lends.
    fn resize(&self) -> u64 {
        let planned_bytes = self.planned_bytes.lock();

        let allowed_bytes = self.quotas.block_cache_capacity(*planned_bytes);
        self.cache.set_capacity(allowed_bytes);

        *planned_bytes - allowed_bytes
    }

    /// Gives the cache all of a new capacity. The next resize subtracts what is borrowed.
    fn set_planned_bytes(&self, bytes: u64) {
        let mut planned_bytes = self.planned_bytes.lock();

        *planned_bytes = bytes;
        self.cache.set_capacity(bytes);
    }
}
