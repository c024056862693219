//! Connects the regions of a store to PD as a node does, for programs that assemble a store without
//! sockets and disks. The simulator is one.

use std::sync::Arc;

use api_version::KvFormat;
use concurrency_manager::TsoView;
use engine_traits::KvEngine;
use futures::channel::mpsc::UnboundedReceiver;
use lock_manager::Detector;
use node_config::Config;
use pd_client::PdClient;
use raftkv::RaftEngine;
use runtime::{Runtime, Shutdown};
use storage::Storage;
use tokio::sync::Notify;

use crate::control::{Control, ControlHandler};
use crate::heartbeat::{Heartbeats, Intervals};
use crate::load_split;
use crate::region_event::RegionEvent;
use crate::region_watch::RegionWatch;
use crate::resolved_ts::ResolvedTs;

/// The parts of a store that exchange state with PD.
pub struct PdWiring<'a, E: KvEngine, F: KvFormat> {
    /// The store's id.
    pub store_id: u64,
    /// The transaction layer over the store's regions.
    pub storage: &'a Storage<RaftEngine<E>, Detector, F>,
    /// The deadlock detector of `storage`.
    pub detector: &'a Detector,
    /// The PD client.
    pub pd: Arc<dyn PdClient>,
    /// The events of the regions; see [`RegionEvent::of`].
    pub events: UnboundedReceiver<RegionEvent>,
}

impl<E: KvEngine, F: KvFormat> PdWiring<'_, E, F> {
    /// Returns the handler of the store's control requests. `leaving` marks the store as stopping.
    pub fn control(&self, runtime: &Runtime, leaving: Shutdown) -> ControlHandler {
        Control::of(self.storage, runtime, leaving).into_handler()
    }

    /// Sends heartbeats, handles region events and executes operator steps until `shutdown`. The
    /// store reports no disk capacity.
    pub fn start(self, config: &Config, runtime: &Runtime, shutdown: Shutdown) {
        let concurrency = self.storage.concurrency_manager();
        let heartbeats = Heartbeats {
            store_id: self.store_id,
            regions: self.storage.engine().clone(),
            data_dir: None,
            capacity: 0,
            intervals: Arc::new(Intervals::new(&config.raftstore)),
            concurrency: concurrency.clone(),
            tso_view: Arc::new(TsoView::new(concurrency.max_ts(), None, runtime)),
            max_ts_drift: config.storage.storage.max_ts.max_drift.0,
            pd: self.pd.clone(),
            runtime: runtime.clone(),
            shutdown: shutdown.clone(),
            leaving: shutdown.clone(),
            registered: None,
            feed_reports: Arc::default(),
            is_gc_paused: Arc::default(),
            is_insecure: config.is_insecure(),
            encryption: None,
            usage: None,
            cluster_file: None,
            security: security::Security::disabled(),
            resend_regions: Notify::new(),
        };
        heartbeats.start();
        let resolved_ts = ResolvedTs {
            store_id: self.store_id,
            storage: self.storage.clone(),
            pd: self.pd.clone(),
            runtime: runtime.clone(),
        };
        resolved_ts.start(&config.resolved_ts, shutdown.clone());
        let regions = self.storage.engine().clone();

        // The CPU usage of the process says nothing about a store that shares it with others.
        let thresholds = load_split::configured_thresholds(&config.split);
        load_split::spawn_checks(regions, move |_| thresholds, runtime, shutdown.clone());

        RegionWatch::new(self.storage, self.detector, self.pd, runtime, shutdown)
            .start(self.events);
    }
}
