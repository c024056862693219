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

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::denial::Denial;
    pub use crate::etcd::{BARRIER_OWNERS_KEY, EtcdUse, POLICY_KEY};
    pub use crate::grant::{Grant, KeyKind, Keyspace, Prefix};
    pub use crate::keys::Keys;
    pub use crate::policy::{Mode, Policy, PolicyError};
    pub use crate::rights::{Decision, Rights, Roles};
    pub use crate::role::{HttpRule, Need, Role};
    pub use crate::rpcs::{Rule, rpc_rule, rpc_rules};
}
