//! The administrator's tools: registers stores as a starting server does, and asks PD for its
//! health verdict. Every verdict is compared with the ground truth.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_control::extension::{Extension as _, StoreProfile};
use cluster_control::settings::conflicts;
use futures::future::{Either, select};
use kvproto::metapb::Store;
use parking_lot::Mutex;
use pd::{PdConfig, PdInstance};
use pd_core::stores::is_gone;
use pd_health::{Report, Verdict};
use runtime::Instant;

use crate::cluster::Cluster;
use crate::control::SimulatedControl;
use crate::ground_truth::{self, Committed};

/// The settings that all stores share, each with its value and a conflicting one.
pub(crate) const SETTINGS: [(&str, &str, &str); 3] = [
    ("storage.api-version", "1", "2"),
    ("storage.enable-ttl", "false", "true"),
    ("raftstore.raft-base-tick-interval", "100ms", "1s"),
];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum pause between two requests to PD.
const POLL_MS_MAX: u64 = 600;
/// Interval at which the ground truth is read during a health check.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);
/// Store liveness has detected a partition after this time.
const DETECTION: Duration = Duration::from_secs(3);

/// Returns the metadata that a correctly configured store registers.
pub(crate) fn describe(store_id: u64, address: String) -> Store {
    let mut store = Store::default();
    store.set_id(store_id);
    store.set_address(address);
    store.set_version(PdConfig::default().version);
    let settings = SETTINGS.map(|(key, value, _)| (key.to_owned(), value.to_owned()));
    let profile = StoreProfile {
        settings: settings.into(),
        ..StoreProfile::default()
    };
    profile.attach(&mut store);
    store
}

#[derive(Clone)]
pub(crate) struct Admin {
    pub(crate) cluster: Arc<Cluster>,
    /// The store that is partitioned from all other stores, and since when.
    pub(crate) partitioned: Arc<Mutex<Option<(u64, Instant)>>>,
}

impl Admin {
    pub(crate) fn new(cluster: &Arc<Cluster>) -> Admin {
        Admin {
            cluster: cluster.clone(),
            partitioned: Arc::default(),
        }
    }

    /// Sleeps for a random time.
    pub(crate) async fn pause(&self, most_ms: u64) {
        let pause = Duration::from_millis(self.cluster.rng.below(most_ms + 1));
        self.cluster.runtime.timer.sleep(pause).await;
    }

    /// Returns the ids of all stores in random order.
    pub(crate) fn shuffled_stores(&self) -> Vec<u64> {
        let mut stores = self.cluster.stores();
        stores.sort_by_cached_key(|_| self.cluster.rng.u64());
        stores
    }

    /// Returns the PD leader, connected to the stores.
    pub(crate) async fn pd(&self) -> Arc<PdInstance> {
        let pd = self.cluster.pd.leader().await;
        pd.set_store_control(Arc::new(SimulatedControl(Arc::downgrade(&self.cluster))));
        pd
    }

    /// Retries a request until a PD leader executes or rejects it.
    pub(crate) async fn request<T, F>(&self, send: impl Fn(Arc<PdInstance>) -> F) -> pd::Result<T>
    where
        F: Future<Output = pd::Result<T>>,
    {
        let attempts = async {
            loop {
                let (timer, pd) = (&self.cluster.runtime.timer, self.pd().await);
                match timer.timeout(REQUEST_TIMEOUT, Box::pin(send(pd))).await {
                    Ok(
                        result
                        @ (Ok(_) | Err(pd::Error::Refused(_) | pd::Error::StoreTombstone(_))),
                    ) => return result,
                    Ok(Err(error)) => self.cluster.log_event(format!("PD failed: {error}")),
                    Err(_) => self.cluster.log_event("PD timed out".to_owned()),
                }
                self.pause(POLL_MS_MAX).await;
            }
        };
        self.cluster.in_time("PD does not respond", attempts).await
    }

    /// Returns PD's metadata of all stores, including tombstones.
    pub(crate) async fn registered(&self) -> Vec<Store> {
        self.pd().await.stores()
    }

    pub(crate) async fn new_id(&self) -> u64 {
        let id = self.request(async |pd| pd.ids(1).await);
        id.await.unwrap()
    }

    /// Checks a starting store against the settings of the others, and registers it.
    pub(crate) async fn admit(&self, store: &Store) -> Result<(), String> {
        let mut others = self.registered().await;
        others.retain(|it| !is_gone(it));
        if let Some(conflict) = conflicts(store, &others).first() {
            return Err(format!("{} differs", conflict.key));
        }
        let put = self.request(async |pd| pd.register_store(store.clone()).await);
        put.await.map_err(|error| error.to_string())
    }

    /// Checks that a starting store is rejected, and that the registered stores stay as they are.
    pub(crate) async fn expect_rejection(&self, store: &Store, what: &'static str) {
        let listed = async || {
            let stores = self.registered().await.into_iter();
            let entry = |it: Store| {
                (
                    it.get_id(),
                    StoreProfile::of(&it),
                    it.get_address().to_owned(),
                )
            };
            stores.map(entry).collect::<Vec<_>>()
        };
        let before = listed().await;
        let Err(reason) = self.admit(store).await else {
            panic!("store {} is admitted, but expected: {what}", store.get_id());
        };
        assert_eq!(
            before,
            listed().await,
            "{what}, but the stores have changed"
        );
        self.cluster.log_event(format!("{what}: {reason}"));
        self.cluster.count(what);
    }

    /// Registers a stopped or new store at `address`, and starts it.
    pub(crate) async fn start(&self, store_id: u64, address: String) {
        let admitted = self.admit(&describe(store_id, address.clone())).await;
        admitted.unwrap_or_else(|reason| panic!("store {store_id} is rejected: {reason}"));
        let cluster = &self.cluster;
        cluster.log_event(format!("store {store_id} starts at {address}"));
        cluster.install(store_id, address);
        cluster.start(store_id);
    }

    /// Starts an empty store, at a new address unless one is given.
    pub(crate) async fn join(&self, address: Option<String>) {
        let store_id = self.new_id().await;
        let address = address.unwrap_or_else(|| format!("store-{store_id}:20160"));
        self.start(store_id, address).await;
        self.cluster.count("store joined");
    }

    /// Asks for the health until the verdict allows to stop a store.
    pub(crate) async fn until_healthy(&self) {
        let polls = async {
            while self.health().await.verdict != Verdict::Healthy {
                self.pause(POLL_MS_MAX).await;
            }
        };
        self.cluster
            .in_time("the cluster does not become healthy", polls)
            .await;
    }

    /// Asks PD for the health. If the verdict says that any one store may fail, each region must
    /// have been safe at some moment of the request: without any one store, a quorum has the
    /// entries that were committed before the request.
    pub(crate) async fn health(&self) -> Report {
        let cluster = &self.cluster;
        let requested_at = cluster.runtime.clock.now();
        let mut unconfirmed = ground_truth::committed(cluster);
        let mut response = Box::pin(self.request(async |pd| pd.health().await));
        let report = loop {
            self.confirm_quorums(requested_at, &mut unconfirmed);
            match select(&mut response, cluster.runtime.timer.sleep(SAMPLE_INTERVAL)).await {
                Either::Left((report, _)) => break report.unwrap(),
                Either::Right(_) => {}
            }
        };
        let verdict = report.verdict;
        cluster.log_event(format!("verdict {verdict:?} {:?}", report.problems));
        if let Some(risk) = self.confirm_quorums(requested_at, &mut unconfirmed) {
            assert!(
                verdict > Verdict::Degraded,
                "the verdict is {verdict:?}, but {risk}"
            );
            cluster.count("risk to a quorum reported");
        } else if verdict == Verdict::Healthy {
            cluster.count("healthy verdict confirmed");
        }
        report
    }

    /// Removes the regions that are safe now from `unconfirmed`. Returns the risk of another one.
    fn confirm_quorums(
        &self,
        requested_at: Instant,
        unconfirmed: &mut BTreeMap<u64, Committed>,
    ) -> Option<String> {
        if unconfirmed.is_empty() {
            return None;
        }
        let cluster = &self.cluster;
        let has_liveness = !cluster
            .stores()
            .iter()
            .any(|id| cluster.lacks_liveness(*id));
        let partitioned = *self.partitioned.lock();
        let detected =
            partitioned.filter(|(_, since)| has_liveness && *since + DETECTION < requested_at);
        let (regions, mut first) = (ground_truth::regions(cluster), None);
        unconfirmed.retain(|region_id, committed| {
            // An unsafe recovery may have replaced the region.
            let risk = regions.get(region_id).and_then(|region| {
                ground_truth::quorum_risk(cluster, region, *committed, detected.map(|it| it.0))
            });
            let is_at_risk = risk.is_some();
            first = first.take().or(risk);
            is_at_risk
        });
        first
    }
}
