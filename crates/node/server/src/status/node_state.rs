//! The node state that the status server reports: configuration, identity and readiness. Startup
//! and shutdown write it; it makes no decisions.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use data_dir::{ClusterFile, DataEncryption, Identity, StoredTimestamps};
use futures::future::BoxFuture;
use kvproto::metapb;
use node_config::ConfigController;
use parking_lot::Mutex;
use pd_group::Host as _;
use raft_transport::LinkListener;
use raftstore::PeerStatus;
use resource_control::BackgroundLimits;
use runtime::quota::Quota;
use serde_json::{Value, json};
use store_tasks::NodeContext;

use super::readiness::{Readiness, Standing};

/// A region's metadata, and a future for the Raft status of its local peer.
pub(crate) type FoundRegion = (metapb::Region, BoxFuture<'static, Option<PeerStatus>>);

/// Finds a region of the store by its id.
type FindRegion = Box<dyn Fn(u64) -> Option<FoundRegion> + Send>;

/// The state that a node shares with its status server.
pub(crate) struct NodeState {
    config: Arc<ConfigController>,
    identity: Mutex<Option<Identity>>,
    /// Set while the engine can be queried.
    regions: Mutex<Option<FindRegion>>,
    /// Set while the node serves.
    pub(crate) standing: Mutex<Option<Arc<Readiness>>>,
    pub(crate) cluster_file: Arc<ClusterFile>,
    /// The root of the memory quotas.
    pub(crate) memory: Quota,
    pub(crate) stored_timestamps: StoredTimestamps,
    /// Set when the node starts to serve.
    pub(crate) background_limits: OnceLock<BackgroundLimits>,
    /// Set before the status server starts, if the data directory has data keys.
    pub(crate) encryption: OnceLock<Arc<DataEncryption>>,
    /// Set when a replicated store starts to serve. Its gRPC server owns the listener.
    pub(crate) links: OnceLock<Weak<LinkListener>>,
    /// The store is new, and has not got the access policy of its cluster yet.
    pub(crate) lacks_policy: AtomicBool,
    /// The engine is open.
    pub(crate) engine: AtomicBool,
    /// PD is connected.
    pub(crate) pd: AtomicBool,
    /// The node is serving requests.
    pub(crate) serving: AtomicBool,
}

impl NodeState {
    /// Creates the state of a node that has not started yet.
    pub(crate) fn new(node: &NodeContext) -> Self {
        NodeState {
            config: node.controller.clone(),
            identity: Mutex::default(),
            regions: Mutex::default(),
            standing: Mutex::default(),
            cluster_file: node.cluster_file.clone(),
            memory: node.memory.root.clone(),
            stored_timestamps: StoredTimestamps::default(),
            background_limits: OnceLock::new(),
            encryption: OnceLock::new(),
            links: OnceLock::new(),
            // The status server starts before the engine tells whether the store has an identity.
            lacks_policy: AtomicBool::new(!node.data_dir.kv().join("CURRENT").exists()),
            engine: AtomicBool::default(),
            pd: AtomicBool::default(),
            serving: AtomicBool::default(),
        }
    }

    /// Returns the controller of the current configuration.
    pub(crate) fn config(&self) -> &ConfigController {
        &self.config
    }

    /// Records the store identity.
    pub(crate) fn set_identity(&self, identity: Identity) {
        *self.identity.lock() = Some(identity);
    }

    /// Sets the region lookup, which is used until [`NodeState::forget_regions`].
    pub(crate) fn set_regions(&self, find: impl Fn(u64) -> Option<FoundRegion> + Send + 'static) {
        *self.regions.lock() = Some(Box::new(find));
    }

    /// Drops the region lookup and its reference to the engine.
    pub(crate) fn forget_regions(&self) {
        let find = self.regions.lock().take();
        // Dropped outside the lock, because this may close an engine.
        drop(find);
    }

    /// Returns the body of `/status`.
    pub(crate) fn status(&self) -> Value {
        let identity = self.identity.lock();
        json!({
            "version": env!("CARGO_PKG_VERSION"),
            "compatible_version": crate::COMPATIBLE_VERSION,
            "cluster_id": identity.as_ref().map(|identity| identity.cluster_id),
            "store_id": identity.as_ref().map(|identity| identity.store_id),
        })
    }

    /// Returns the body of `/recovery`, which is available while the server waits for PD.
    pub(crate) fn recovery(&self) -> Value {
        let (cluster_id, store_id) = self.cluster_file.identity().unwrap_or_default();

        json!({
            "cluster-id": cluster_id,
            "store-id": store_id,
            "floors": self.cluster_file.floors(),
            "pd-urls": self.cluster_file.pd_urls(),
            "scanned": false,
        })
    }

    /// Like [`NodeState::recovery`], with a timestamp floor above all stored data. It blocks on
    /// disk IO.
    pub(crate) async fn recovery_after_scan(&self) -> crate::Result<Value> {
        let known_ms = self.cluster_file.floors().tso_ms;
        let scanned = self.stored_timestamps.scan(known_ms).await?;

        // The store's own floor stays: a running PD would follow it to any timestamp of a client.
        let mut report = self.recovery();
        report["floors"]["tso-ms"] = scanned.floor_ms.into();
        report["peer-stores"] = json!(scanned.peer_stores);

        // Earlier versions ignore the request for a scan, so the caller needs a confirmation.
        report["scanned"] = true.into();
        Ok(report)
    }

    /// Returns each readiness condition, for `/ready`. With `is_local`, no other server is asked.
    pub(crate) async fn readiness(&self, is_local: bool) -> Vec<(&'static str, bool)> {
        let mut conditions = vec![
            ("placement_driver", self.pd.load(Ordering::Relaxed)),
            ("engine", self.engine.load(Ordering::Relaxed)),
            ("serving", self.serving.load(Ordering::Relaxed)),
        ];
        if !is_local {
            let readiness = self.standing.lock().clone();
            let standing = match readiness {
                Some(readiness) => readiness.check().await,
                None => Standing::default(),
            };
            conditions.extend([
                ("connected", standing.is_connected),
                ("registered", standing.is_registered),
                ("caught_up", standing.is_caught_up),
            ]);
        }
        conditions
    }

    /// Returns the region with this id, for `/region/{id}`.
    pub(crate) fn region(&self, id: u64) -> Option<FoundRegion> {
        let regions = self.regions.lock();
        regions.as_ref()?(id)
    }
}
