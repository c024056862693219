//! Transaction commands: their logic (`actions`, `commands`) and their execution (`scheduler`,
//! `execute`, `latch`).
//! Must never: know how a write is replicated, or depend on gRPC.

mod acquire;
pub(crate) mod actions;
mod admission;
pub(crate) mod command;
pub(crate) mod commands;
mod confirmation;
mod early_response;
mod execute;
pub(crate) mod ingest_gate;
mod inline_task;
pub(crate) mod large_txns;
pub(crate) mod latch;
mod latch_guard;
pub(crate) mod leader_view;
mod lock_waits;
mod max_ts_sync;
pub(crate) mod range_deletions;
pub(crate) mod scheduler;
mod stages;
pub(crate) mod status_cache;
mod wake;
