//! The settings that must be the same on all stores, and the check of a starting store.

use std::collections::BTreeMap;

use kvproto::metapb::Store;

use crate::extension::{Extension as _, StoreProfile};

/// The key of the number of embedded PD members.
pub const MAX_MEMBERS: &str = "pd.embedded.max-members";
/// The key that enables store liveness.
pub const STORE_LIVENESS: &str = "raftstore.store-liveness";
/// The settings that a rolling restart may change: a cluster is correct while they differ.
const ROLLING: [&str; 2] = [MAX_MEMBERS, STORE_LIVENESS];

/// A setting in which a starting store differs from another store.
#[derive(Clone, Debug, PartialEq)]
pub struct Conflict<'a> {
    /// The configuration key.
    pub key: String,
    /// The value of the starting store.
    pub ours: String,
    /// The value of the other store.
    pub theirs: String,
    /// The other store.
    pub other: &'a Store,
}

/// Returns the conflicts of `store` with `registered`, the stores that are not tombstones.
///
/// A registered store may differ in a setting that a rolling restart can change. A new store may
/// then have any value that another store has.
pub fn conflicts<'a>(store: &Store, registered: &'a [Store]) -> Vec<Conflict<'a>> {
    let is_known = registered.iter().any(|it| it.get_id() == store.get_id());
    let others = registered.iter().filter(|it| it.get_id() != store.get_id());
    let others: Vec<_> = others.map(|it| (it, settings_of(it))).collect();
    let mut found = Vec::new();
    for (key, ours) in settings_of(store) {
        let values = others.iter();
        let values = values.filter_map(|(other, all)| Some((*other, all.get(&key)?)));
        let is_shared = values.clone().any(|(_, theirs)| *theirs == ours);
        if ROLLING.contains(&key.as_str()) && (is_known || is_shared) {
            continue;
        }
        let differing = values.filter(|(_, theirs)| **theirs != ours);
        found.extend(differing.map(|(other, theirs)| Conflict {
            key: key.clone(),
            ours: ours.clone(),
            theirs: theirs.clone(),
            other,
        }));
    }
    found
}

/// Returns the shared settings that a store has registered. An earlier version registers none.
pub fn settings_of(store: &Store) -> BTreeMap<String, String> {
    StoreProfile::of(store).unwrap_or_default().settings
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    const TTL: &str = "storage.enable-ttl";

    fn store(id: u64, key: &str, value: &str) -> Store {
        let mut store = Store::default();
        store.set_id(id);
        if !value.is_empty() {
            let profile = StoreProfile {
                settings: [(key.to_owned(), value.to_owned())].into(),
                ..StoreProfile::default()
            };
            profile.attach(&mut store);
        }
        store
    }

    #[test_case(9, TTL, "a", ["a", "a"] => Vec::<u64>::new(); "a new store that agrees")]
    #[test_case(9, TTL, "b", ["a", "b"] => vec![1]; "a new store that differs from one")]
    #[test_case(9, TTL, "b", ["", "a"] => vec![2]; "an earlier version has no settings")]
    #[test_case(1, TTL, "b", ["a", "a"] => vec![2]; "a known store changes its format")]
    #[test_case(1, MAX_MEMBERS, "5", ["3", "3"] => Vec::<u64>::new(); "a rolling change")]
    #[test_case(9, MAX_MEMBERS, "5", ["3", "5"] => Vec::<u64>::new(); "a join during it")]
    #[test_case(9, MAX_MEMBERS, "5", ["3", "3"] => vec![1, 2]; "a join with another value")]
    fn conflicting_stores(id: u64, key: &str, value: &str, others: [&str; 2]) -> Vec<u64> {
        let registered = [store(1, key, others[0]), store(2, key, others[1])];
        let found = conflicts(&store(id, key, value), &registered);
        found.iter().map(|it| it.other.get_id()).collect()
    }
}
