//! Load patterns: closed loop, open loop, streams and threads.
//!
//! A load knows nothing about ratios and goals. A scenario compares two loads.

mod batched;
mod checks;
mod closed;
pub(crate) mod http;
mod open;
pub(crate) mod program;
mod rows;
pub(crate) mod sql;
mod stream;
mod threads;
mod tso;
pub(crate) mod ycsb;

pub(crate) use batched::{Batched, batched};
pub(crate) use checks::{
    check_committed, check_kv_get, check_prewritten, check_raw_get, check_raw_put,
};
pub(crate) use closed::closed_loop;
pub(crate) use open::open_loop;
pub(crate) use rows::scan_rows;
pub(crate) use threads::on_thread;
pub(crate) use tso::timestamps;
