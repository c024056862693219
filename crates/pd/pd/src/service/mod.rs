//! The gRPC API: it validates requests in the order that clients rely on, and translates them.
//!
//! Unless its handler says otherwise, every call checks the cluster id in the header (gRPC status),
//! then bootstrap (header error), then its own preconditions (header error). A response always has
//! a header, whose `error` is set only on failure.

mod decommission;
mod etcd;
mod events;
mod gc;
pub(crate) mod global_config;
mod health;
pub(crate) mod idle_watchers;
mod keyspace;
mod meta_storage;
pub(crate) mod new_keyspace;
mod pd;
mod regions;
mod reply;
mod request_units;
mod resource;
mod split_regions;
mod streams;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use cluster_control::{GrpcControl, StoreControl};
use kvproto::pdpb;
use pd_core::{Cluster, Oracle};
use pd_gc::{GcReports, SharedSchedule};
use pd_scheduler::Scheduler;
use runtime::{Runtime, Shutdown};
use security::Gate;

pub use self::etcd::WATCHERS_MAX;
use crate::access_control::Distribution;
use crate::health::Monitor;
use crate::members::{Group, host_stores};
use crate::memory::Memory;
use crate::old_copy::StoreReports;
use crate::recovery::Recovery;
use crate::worker::Worker;
use crate::{Error, Result};

/// Implements every gRPC service of PD. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) shared: Arc<Shared>,
}

/// The state shared by all calls.
pub(crate) struct Shared {
    pub(crate) cluster_id: u64,
    /// This member as it is advertised, and its group. This member is the leader, because
    /// only the leader serves calls. Set once the ports are known, before the first call is
    /// accepted.
    pub(crate) member: OnceLock<(pdpb::Member, Arc<dyn Group>)>,
    pub(crate) cluster: Cluster,
    pub(crate) oracle: Arc<Oracle>,
    pub(crate) store_reports: StoreReports,
    pub(crate) gc_reports: GcReports,
    pub(crate) gc_schedule: SharedSchedule,
    pub(crate) scheduler: Scheduler,
    /// The client for probes and recovery steps. Set before the first call is accepted.
    pub(crate) control: OnceLock<Arc<dyn StoreControl>>,
    /// The same client, unless the stores are simulated.
    pub(crate) grpc_control: OnceLock<Arc<GrpcControl>>,
    pub(crate) monitor: Monitor,
    pub(crate) recovery: Recovery,
    pub(crate) request_units: request_units::RequestUnits,
    pub(crate) memory: Arc<Memory>,
    /// Runs the reads of key ranges and of many regions.
    pub(crate) scan_worker: Worker,
    /// Runs the watches, so that their events do not wait for a list.
    pub(crate) watch_worker: Worker,
    pub(crate) idle_watchers: idle_watchers::IdleWatchers,
    pub(crate) separate_keyspaces: bool,
    pub(crate) security: security::Security,
    pub(crate) gate: Gate,
    pub(crate) access: Distribution,
    pub(crate) runtime: Runtime,
    /// Set off when the server stops: streams end then.
    pub(crate) stop: Shutdown,
}

impl Service {
    pub(crate) fn new(shared: Shared) -> Service {
        Service {
            shared: Arc::new(shared),
        }
    }

    pub(crate) fn set_member(&self, member: pdpb::Member, group: Arc<dyn Group>) {
        // The scheduling loop must not keep the group alive.
        let weak_group = Arc::downgrade(&group);
        let member_hosts = move || match weak_group.upgrade() {
            Some(group) => host_stores(&*group),
            None => Ok(BTreeSet::new()),
        };
        self.shared.scheduler.set_member_hosts(member_hosts);

        self.shared.member.get_or_init(|| (member, group));
    }

    pub(crate) fn client_urls(&self) -> Vec<String> {
        let member = self.shared.member();
        member.map_or_else(|_| Vec::new(), |member| member.get_client_urls().to_vec())
    }

    /// Returns the cluster id, which is never 0.
    pub(crate) fn cluster_id(&self) -> u64 {
        self.shared.cluster_id
    }
}

impl Shared {
    /// Whether the request is meant for this cluster, while this server runs.
    pub(crate) fn check_header(&self, header: &pdpb::RequestHeader) -> Result<()> {
        self.check_cluster_id(header.get_cluster_id())
    }

    fn check_running(&self) -> Result<()> {
        if self.stop.is_triggered() {
            return Err(Error::Stopped);
        }
        Ok(())
    }

    fn check_cluster_id(&self, got: u64) -> Result<()> {
        self.check_running()?;

        if got != self.cluster_id {
            return Err(Error::ClusterIdMismatch {
                expected: self.cluster_id,
                got,
            });
        }
        Ok(())
    }

    /// Returns the header of a successful response.
    pub(crate) fn header(&self) -> pdpb::ResponseHeader {
        let mut header = pdpb::ResponseHeader::default();
        header.set_cluster_id(self.cluster_id);
        header
    }
}
