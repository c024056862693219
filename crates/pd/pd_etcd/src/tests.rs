//! Tests of the etcd store: against a naive model, as scripts, and across crashes.

mod compaction;
mod cost;
mod disk;
mod model;
mod properties;
mod script;
