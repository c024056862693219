//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod balance;
mod build;
mod cluster;
mod evict;
mod explain;
mod fit;
mod hot;
mod index;
mod limits;
mod load;
mod location;
mod merge;
mod operator;
mod operators;
mod plan;
mod policy;
mod ready;
mod repair;
mod rule;
mod rule_checker;
mod scatter;
mod step;

pub use cluster::{ClusterView, Peer, Region, Role, Settings, Store, StoreState};
pub use explain::{Explanation, RuleFit};
pub use hot::{HotRegions, RegionLoad};
pub use index::IndexedView;
pub use limits::{Direction, StoreLimits};
pub use merge::{MergeCandidate, MergePart, MergeSettings};
pub use operator::{Kind, Operator, Reason};
pub use operators::{End, Ended, Operators, Rejection, StepCommand};
pub use plan::{move_peers, plan, transfer_leader};
pub use ready::{Unready, ready};
pub use repair::possible_replicas;
pub use rule::{LabelConstraint, LabelOp, Policy, Rule, RuleRole};
pub use scatter::{Scattered, Spread, scatter};
pub use step::{PeerRef, Progress, Step};
