//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod denial;
mod etcd;
mod grant;
mod keys;
mod policy;
mod rights;
mod role;
mod rpcs;

pub use denial::Denial;
pub use etcd::{BARRIER_OWNERS_KEY, EtcdUse, POLICY_KEY};
pub use grant::{Grant, KeyKind, Keyspace, Prefix};
pub use keys::Keys;
pub use policy::{FIRST_ADMIN, Mode, Policy, PolicyError};
pub use rights::{Decision, Rights, Roles};
pub use role::{HttpRule, Need, Role};
pub use rpcs::{Rule, rpc_rule, rpc_rules};
