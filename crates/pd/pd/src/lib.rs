//! Crate root: the modules and their exports. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod access_control;
mod client_addresses;
mod config;
mod connection_slots;
mod disconnect;
#[cfg(test)]
mod fixture;
mod frontend;
mod health;
mod http;
mod instance;
mod listener;
pub mod lost_metadata;
mod markers;
mod members;
mod memory;
pub mod metrics;
mod old_copy;
mod online;
mod parts;
mod port;
mod recipient;
mod recovery;
pub mod rpc_table;
mod service;
mod worker;

pub use config::{GC_TIME_MAX, GC_TIME_MIN, LogLevelHandler, PdConfig};
pub use disconnect::until_disconnected;
pub use frontend::{Frontend, MESSAGE_BYTES_MAX, grpc_server, member_info};
pub use http::{HttpRoute, ROUTES as HTTP_ROUTES, http_rules, local_routes, profile_route};
pub use instance::{PdInstance, RegionHeartbeats};
pub use members::Group;
pub use memory::{
    CONNECTION_SHARE_DIVISOR, Connection, Memory, READ_BYTES_PER_SECOND_MIN, READ_TIME_BASE,
    ROOM_WAIT_MAX, SMALL_MESSAGE_BYTES, WATCHER_BYTES_MAX,
};
pub use online::OnlineSettings;
pub use pd_etcd::{Error, FatalHandler, Result};
pub use port::{Backend, Port};
pub use recipient::guard_routes;
pub use recovery::Stage;
pub use service::WATCHERS_MAX;
