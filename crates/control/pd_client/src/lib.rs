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

pub use bulk::may_have_tikv_store;
pub use client::{BoxFuture, PdClient, ReconnectHandler, RegionHeartbeatHandler, RegionWithLeader};
pub use config::Config;
pub use error::{Error, Result, RpcCause};
pub use gc_barrier::GcScope;
pub use outbox::HeartbeatOutbox;
pub use rpc_client::RpcClient;
