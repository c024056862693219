//! Crate root: the modules and their exports. It holds no logic of its own.
//!
//! Items of the lower PD crates are re-exported by name, so that those which are public only for a
//! sibling crate stay out of this API.
#![doc = include_str!("../README.md")]

mod access_control;
mod config;
mod connection_slots;
mod deprecated;
mod frontend;
pub mod health;
mod http;
mod instance;
mod listener;
mod markers;
mod members;
pub mod metrics;
mod old_copy;
mod online;
mod parts;
mod port;
mod recipient;
mod recovery;
pub mod rpc_table;
mod server;
mod service;

pub use config::{GC_TIME_MAX, GC_TIME_MIN, LogLevelHandler, PdConfig};
pub use deprecated::*;
pub use frontend::{Frontend, MESSAGE_BYTES_MAX, grpc_server, member_info};
pub use http::{HttpRoute, ROUTES as HTTP_ROUTES, local_routes, profile_route};
pub use instance::{PdInstance, RegionHeartbeats};
pub use members::Group;
pub use online::OnlineSettings;
pub use pd_health::MemberHealth;
pub use pd_meta::{Error, FatalHandler, Result};
pub use pd_scheduler::FileSettings;
pub use port::{Backend, Port};
pub use recovery::{Assessment, Stage};
pub use server::Server;
pub use service::Service;

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::http::http_rules;
    pub use crate::instance::latest_timestamp;
    pub use crate::old_copy::{catch_up_with_stores, hold_health_checks};
    pub use crate::recipient::guard_routes;
}

/// Metadata changes: the effect of a request, as data.
pub mod change {
    pub use pd_core::change::{Change, Durability};
}

/// The etcd v3 store: revisions, leases and watch events.
pub mod etcd {
    pub use pd_etcd::{
        Bounds, EtcdChange, EtcdError, EtcdLimits, EtcdResult, EtcdState, EventBatch, KeyRange,
        KeyWrite, Lease, Leases, Position, WatchFilter,
    };

    #[doc(hidden)]
    #[deprecated(note = "renamed to `WatchFilter`")]
    pub type Interest = WatchFilter;
}

/// GC safe points and the barriers that hold them back.
pub mod gc {
    pub use pd_core::gc::{
        Advanced, Barrier, FOREVER, GC_WORKER, GcState, Limit, Moment, NATIVE_BR, NULL_KEYSPACE,
        Place, Points, ServiceReply, ServiceUpdate,
    };
}

/// The id allocator for stores, regions, peers and operators.
pub mod ids {
    pub use pd_core::ids::{IdAllocator, IdPlan};
}

/// Keyspaces by name and id.
pub mod keyspaces {
    pub use pd_core::keyspaces::{
        ConfigChange, DEFAULT_ID, DEFAULT_NAME, ID_MAX, Keyspaces, default_keyspace, has_own_gc,
    };
}

/// Durable storage for metadata.
pub mod meta_store {
    pub use pd_meta::meta_store::{
        EngineMetaStore, MetaBatch, MetaStore, PREFIX, PREFIX_END, VERSION, open, seal,
    };
}

/// The metadata of a PD that continues a cluster after its members are lost.
pub mod restore {
    pub use pd_core::recovery::{is_bootstrapped, plan, stored_floors};
}

/// The region tree: regions as their leaders last reported them.
pub mod regions {
    pub use pd_core::regions::{
        Acceptance, Coverage, Flow, RegionInfo, RegionTree, Stale, before_end,
    };
}

/// Resource groups, stored in the etcd store.
pub mod resource_groups {
    pub use pd_core::resource_groups::{
        Put, get, has_limit, list, plan_defaults, plan_delete, plan_put,
    };
}

/// All metadata of a cluster, as one state machine.
pub mod state {
    pub use pd_core::state::{Caller, PdState, check_reported_region, check_split_regions};
}

/// The stores of the cluster, and the cluster version.
pub mod stores {
    pub use pd_core::stores::{Condition, StoreInfo, Stores, is_gone, is_removed};
}

/// The timestamp oracle (TSO) as a state machine.
pub mod tso {
    pub use pd_core::tso::{Allocation, BoundWrite, LOGICAL_END, TICK_MS, Timestamp, Tso};
}

/// Store and cluster versions.
pub mod version {
    pub use pd_core::version::{is_compatible, parse};
}
