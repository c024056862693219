//! The fuzz targets.
#![doc = include_str!("../README.md")]

mod allocated;
mod config;
mod etcd;
mod frames;
mod input;
mod keys;
mod link;
mod raw_values;
mod records;
mod sql;

pub use config::config;
pub use etcd::etcd;
pub use frames::{frame_types, frames};
pub use keys::keys;
pub use link::link;
pub use raw_values::raw_values;
pub use records::{lock, write};
pub use sql::{sql_json, sql_plan, sql_row};

/// A fuzz target, run by libFuzzer and by the corpus replay test.
pub struct Target {
    /// The name of the target, of its binary and of its corpus directory.
    pub name: &'static str,
    /// Checks one input. Panics if an invariant is violated.
    pub run: fn(&[u8]),
}

/// All targets.
pub const TARGETS: &[Target] = &[
    Target {
        name: "config",
        run: config,
    },
    Target {
        name: "etcd",
        run: etcd,
    },
    Target {
        name: "frames",
        run: frames,
    },
    Target {
        name: "keys",
        run: keys,
    },
    Target {
        name: "link",
        run: link,
    },
    Target {
        name: "lock",
        run: lock,
    },
    Target {
        name: "raw_values",
        run: raw_values,
    },
    Target {
        name: "sql_json",
        run: sql_json,
    },
    Target {
        name: "sql_plan",
        run: sql_plan,
    },
    Target {
        name: "sql_row",
        run: sql_row,
    },
    Target {
        name: "write",
        run: write,
    },
];
