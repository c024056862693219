//! Sizes the block cache: its configured capacity, less what the memory quotas have borrowed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use engine_rocks::RocksEngine;
use futures::FutureExt as _;
use futures::future::select;
use store_tasks::NodeContext;

/// How long the cache may keep memory that a quota has borrowed. A task polls the quotas, so that
/// no request pays for an eviction.
const RESIZE_INTERVAL: Duration = Duration::from_millis(200);

/// Resizes the block cache of `engine` until the node stops, also after an online change.
pub(super) fn lend_to_quotas(node: &NodeContext, engine: &RocksEngine) {
    let initial_bytes = node.controller.config().memory_plan().block_cache;
    let planned_bytes = Arc::new(AtomicU64::new(initial_bytes));

    let changed_bytes = planned_bytes.clone();
    let cache = engine.block_cache();
    let quotas = node.memory.clone();
    node.controller
        .subscribe(&["storage.block-cache.capacity"], move |config| {
            let planned = config.memory_plan().block_cache;
            changed_bytes.store(planned, Ordering::Relaxed);
            cache.set_capacity(quotas.block_cache_capacity(planned));
        });

    let cache = engine.block_cache();
    let quotas = node.memory.clone();
    let timer = node.runtime.timer.clone();
    let resize = async move {
        let mut capacity = initial_bytes;
        let mut last_planned = initial_bytes;

        loop {
            timer.sleep(RESIZE_INTERVAL).await;

            // After an online change, the handler above has overwritten `capacity` in the cache.
            let planned = planned_bytes.load(Ordering::Relaxed);
            let allowed = quotas.block_cache_capacity(planned);
            if allowed != capacity || planned != last_planned {
                cache.set_capacity(allowed);
            }

            capacity = allowed;
            last_planned = planned;
        }
    };

    let until_stop = select(resize.boxed(), node.tasks_stop().wait());
    drop(node.runtime.spawner.spawn(until_stop.map(drop)));
}
