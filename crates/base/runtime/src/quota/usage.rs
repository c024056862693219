//! A snapshot of who holds what, for metrics and status pages.

use std::cmp::Reverse;
use std::sync::Weak;

use super::{Kind, Quota};

/// The usage of a quota and its descendants. The figures are read one after the other, so those of
/// the children need not add up exactly.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// The name of the quota.
    pub name: String,
    /// The bytes held in the quota and its descendants.
    pub used: usize,
    /// The capacity in bytes.
    pub capacity: usize,
    /// The children that are not shares, by name.
    pub children: Vec<Usage>,
    /// The shares that hold any bytes, largest first.
    pub shares: Vec<Usage>,
}

impl Quota {
    /// Returns the current usage of this quota and its descendants.
    pub fn usage(&self) -> Usage {
        let mut children = Vec::new();
        let mut shares = Vec::new();

        for child in self.live_children() {
            match child.node.kind {
                Kind::Component => children.push(child.usage()),
                Kind::Share if child.used() > 0 => shares.push(child.usage()),
                Kind::Share => {}
            }
        }
        shares.sort_by_key(|share| Reverse(share.used));

        Usage {
            name: self.name().to_owned(),
            used: self.used(),
            capacity: self.capacity(),
            children,
            shares,
        }
    }

    fn live_children(&self) -> Vec<Quota> {
        let children = self.node.children.lock();
        let nodes = children.values().filter_map(Weak::upgrade);
        nodes.map(|node| Quota { node }).collect()
    }
}
