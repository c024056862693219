//! What the supervisor, the recorder and the gRPC handlers of a store share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use change_feed::Hub;
use engine_traits::KvEngine;
use external_storage::{Opener, Policy};
use futures::channel::{mpsc, oneshot};
use kvproto::logbackuppb::{FlushEvent, FlushResult};
use parking_lot::Mutex;
use pd_client::RpcClient;
use runtime::quota::Quota;
use runtime::{Runtime, Shutdown};
use security::Gate;
use txn_types::TimeStamp;

use crate::supervisor;

/// The arguments of [`LogBackup::start`].
pub struct LogBackupParts<E: KvEngine> {
    /// The store's subscriptions.
    pub hub: Hub<E>,
    /// Has the task, and takes the GC barriers.
    pub pd: RpcClient,
    /// Returns how the store connects to its cluster as a client, to take base backups.
    pub client_config: Box<dyn Fn() -> client::Config + Send + Sync>,
    /// The storages to which the store may write.
    pub policy: Policy,
    /// Whether the store pauses a task whose log would not be encrypted.
    pub needs_key: bool,
    /// The quota for the buffer that fills and the one that is being flushed.
    pub memory: Quota,
    /// Stops the recording and the streams.
    pub shutdown: Shutdown,
    /// Ends the stream of a caller that loses its role.
    pub gate: Gate,
}

/// The settings that may change online.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The longest time between two flushes.
    pub flush_interval: Duration,
    /// A flush is due when the entries have this many bytes.
    pub buffer_bytes: usize,
    /// The shortest time between two digests of a region. Zero turns them off.
    pub digest_interval: Duration,
}

/// What the last successful flush has published about one region.
#[derive(Clone, Copy)]
pub(crate) struct FlushedRegion {
    pub(crate) version: u64,
    pub(crate) checkpoint: TimeStamp,
}

/// Gets the result of the next flush.
pub(crate) type FlushWaiter = oneshot::Sender<FlushResult>;

#[derive(Default)]
pub(crate) struct State {
    /// By region id.
    pub(crate) flushed: BTreeMap<u64, FlushedRegion>,
    /// The advancers that have subscribed to flushes.
    pub(crate) listeners: Vec<mpsc::Sender<Arc<[FlushEvent]>>>,
    /// Reaches the recorder, while there is one.
    pub(crate) flush_requests: Option<mpsc::UnboundedSender<FlushWaiter>>,
}

pub(crate) struct Shared<E: KvEngine> {
    pub(crate) parts: LogBackupParts<E>,
    pub(crate) store_id: u64,
    pub(crate) storages: Opener,
    pub(crate) settings: Mutex<Settings>,
    pub(crate) state: Mutex<State>,
}

impl<E: KvEngine> Shared<E> {
    pub(crate) fn runtime(&self) -> &Runtime {
        &self.parts.hub.parts().runtime
    }

    pub(crate) fn publish(&self, flushed: BTreeMap<u64, FlushedRegion>, events: Vec<FlushEvent>) {
        let events: Arc<[FlushEvent]> = events.into();
        let mut state = self.state.lock();
        state.flushed = flushed;

        // A slow advancer misses events. The next flush has all ranges again.
        state.listeners.retain_mut(|listener| {
            let sent = listener.try_send(events.clone());
            !sent.is_err_and(|error| error.is_disconnected())
        });
    }
}

/// The log backup of a store. Clones share their state.
#[derive(Clone)]
pub struct LogBackup<E: KvEngine>(pub(crate) Arc<Shared<E>>);

impl<E: KvEngine> LogBackup<E> {
    /// Starts to follow the task in PD. It has no thread of its own while there is no task.
    pub fn start(parts: LogBackupParts<E>, settings: Settings) -> Self {
        let hub = parts.hub.parts();
        let shared = Arc::new(Shared {
            store_id: hub.engine.store_id(),
            storages: Opener::of_store(&hub.runtime, parts.shutdown.clone()),
            settings: Mutex::new(settings),
            state: Mutex::default(),
            parts,
        });

        drop(
            shared
                .runtime()
                .spawner
                .spawn(supervisor::run(shared.clone())),
        );
        LogBackup(shared)
    }

    /// Changes the settings, from the next flush on.
    pub fn set_settings(&self, settings: Settings) {
        *self.0.settings.lock() = settings;
    }
}
