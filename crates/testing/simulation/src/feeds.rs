//! The change feeds of the simulated stores: their hubs, PD's gap log, and the streams to clients.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ::client::{CallError, WatchHeaders};
use api_version::ApiVersion;
use cdc::{StreamOptions, serve_stream};
use change_feed::{GapStore, Hub, HubParts, Limits};
use engine_mem::MemEngine;
use futures::channel::mpsc::{UnboundedReceiver, channel};
use futures::future::{BoxFuture, select};
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use kvproto::cdcpb::{ChangeDataEvent, ChangeDataRequest};
use parking_lot::Mutex;
use pd_client::PdClient;
use runtime::quota::Quota;
use runtime::{Runtime, Shutdown};
use txn_types::KeyRange;

use crate::cluster::{Cluster, StoreStorage};

/// The messages that fit into the network between a store and a client.
const WINDOW_MESSAGES: usize = 4;
const LATENCY_MICROS_MAX: u64 = 2_000;
/// While faults are injected, a stream breaks before one message in this many.
const MESSAGES_PER_BREAK: u64 = 300;
/// Likewise, one call to the gap log in this many fails.
const CALLS_PER_FAILURE: u64 = 10;

/// A few commands fill a consumer's share of the smaller quota.
const MEMORY_BYTES: [usize; 2] = [8 << 10, 64 << 20];

/// The records of gaps in PD, by their keys.
pub(crate) type RecordedGaps = Mutex<BTreeMap<Vec<u8>, Vec<u8>>>;

/// The feeds of one incarnation of a store.
pub(crate) struct StoreFeeds {
    pub(crate) hub: Hub<MemEngine>,
    stopped: Shutdown,
}

impl StoreFeeds {
    pub(crate) fn start(
        cluster: &Arc<Cluster>,
        storage: &StoreStorage,
        pd: Arc<dyn PdClient>,
        runtime: &Runtime,
        stopped: Shutdown,
    ) -> StoreFeeds {
        let parts = HubParts {
            engine: storage.engine().clone(),
            concurrency: storage.concurrency_manager().clone(),
            api_version: ApiVersion::V1,
            causal_ts: None,
            pd,
            gap_store: Arc::new(SimulatedGapStore(Arc::downgrade(cluster))),
            memory: Quota::root("feeds", 0),
            runtime: runtime.clone(),
        };
        let limits = Limits {
            memory_bytes: MEMORY_BYTES[usize::from(cluster.rng.chance(1, 2))],
            round_interval: Duration::from_millis(5 + cluster.rng.below(60)),
        };

        StoreFeeds {
            hub: Hub::new(parts, limits),
            stopped,
        }
    }
}

/// Opens a stream from a client to a store.
pub(crate) fn open(
    cluster: &Arc<Cluster>,
    store_id: u64,
    headers: &WatchHeaders,
    requests: UnboundedReceiver<ChangeDataRequest>,
) -> BoxStream<'static, Result<ChangeDataEvent, CallError>> {
    let Some(store) = cluster.running(store_id) else {
        return stream::iter([Err(CallError::NotSent("the store is down".to_owned()))]).boxed();
    };
    let feeds = store.feeds.as_ref().expect("the scenario has change feeds");

    let hub = feeds.hub.clone();
    let stopped = feeds.stopped.clone();
    let options = StreamOptions {
        cluster_id: 0,
        peer: "application".to_owned(),
        is_multiplexed: true,
        watch: Some(headers.clone()),
    };
    let (mut sink, messages) = channel(WINDOW_MESSAGES);
    drop(store.runtime.spawner.spawn_dedicated("cdc", async move {
        let served = pin!(serve_stream(&hub, options, requests, &mut sink));
        select(served, stopped.wait()).await;
    }));

    let cluster = cluster.clone();
    let incarnation = store.incarnation.clone();
    let deliver = move |message: ChangeDataEvent| {
        let cluster = cluster.clone();
        let incarnation = incarnation.clone();

        async move {
            cluster.random_delay(LATENCY_MICROS_MAX).await;
            if !incarnation.is_alive() || cluster.has_fault(MESSAGES_PER_BREAK) {
                cluster.count("feed broken");
                return Err(CallError::NoResponse("the stream is broken".to_owned()));
            }

            count_errors(&cluster, &message);
            Ok(message)
        }
    };
    messages.then(deliver).boxed()
}

fn count_errors(cluster: &Cluster, message: &ChangeDataEvent) {
    for error in message.get_events().iter().map(|event| event.get_error()) {
        assert!(!error.has_duplicate_request(), "{message:?}");

        if error.has_congested() {
            cluster.count("subscription congested");
        } else if error.has_epoch_not_match() {
            cluster.count("subscription ended by a split or a merge");
        } else if error.has_not_leader() {
            cluster.count("subscription ended by a leader change");
        }
    }
}

struct SimulatedGapStore(Weak<Cluster>);

impl SimulatedGapStore {
    /// Runs `access` in PD. The response may be lost afterwards.
    async fn call<T>(
        &self,
        access: impl FnOnce(&mut BTreeMap<Vec<u8>, Vec<u8>>) -> T,
    ) -> pd_client::Result<T> {
        let cluster = self.0.upgrade().ok_or(pd_client::Error::Closed)?;

        cluster.random_delay(LATENCY_MICROS_MAX).await;
        let result = access(&mut cluster.gaps.lock());
        cluster.random_delay(LATENCY_MICROS_MAX).await;

        match cluster.has_fault(CALLS_PER_FAILURE) {
            true => Err(pd_client::Error::Timeout { method: "gap log" }),
            false => Ok(result),
        }
    }
}

impl GapStore for SimulatedGapStore {
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> BoxFuture<'_, pd_client::Result<()>> {
        self.call(|records| drop(records.insert(key, value)))
            .boxed()
    }

    fn scan(&self, keys: KeyRange) -> BoxFuture<'_, pd_client::Result<Vec<client::Pair>>> {
        self.call(move |records| {
            let found = records.range(keys.start..keys.end);
            found
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect()
        })
        .boxed()
    }

    fn delete(&self, key: Vec<u8>) -> BoxFuture<'_, pd_client::Result<()>> {
        self.call(move |records| drop(records.remove(&key))).boxed()
    }
}
