//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod bell;
mod bulk;
mod calls;
mod client;
mod config;
mod connection;
mod error;
mod gc_barrier;
mod leader_watch;
mod meta_storage;
mod outbox;
mod reports;
mod rpc_client;
mod tso_batcher;
mod tso_stream;

pub use bulk::{all_keyspaces, global_config_names, have_revision};
pub use client::{BoxFuture, PdClient, ReconnectHandler, RegionHeartbeatHandler, RegionWithLeader};
pub use config::Config;
pub use error::{Error, Result, RpcCause};
pub use gc_barrier::{GcScope, delete_gc_barrier, gc_states_with_barriers, set_gc_barrier};
pub use meta_storage::{meta_delete, meta_get, meta_put, meta_scan};
pub use outbox::HeartbeatOutbox;
pub use rpc_client::RpcClient;
