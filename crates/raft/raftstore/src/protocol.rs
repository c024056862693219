//! Tells whether the cluster may have a TiKV store. TiKV lacks a part of this server's protocol:
//! the snapshot precheck, the consistency check, safe timestamps, and the cancellation of a merge.
//!
//! A store appends the revision of its protocol to the version that it registers with PD, as in
//! `8.5.5+raft.5`. PD's cluster version is the lowest version of all stores, so it has that suffix
//! only if all stores have it. TiKV's PD never moves its cluster version to one with a suffix.
//! Under it, the list of all stores decides.
//!
//! A store of an earlier revision does not run beside this one, but stays registered until it is
//! upgraded. Meanwhile it counts as TiKV.

use std::sync::atomic::{AtomicBool, Ordering};

use kvproto_messages::metapb::Store;

/// The revision of this implementation.
const REVISION: u32 = 5;

/// Separates the revision from the version. Semantic versioning treats it as build metadata.
const SEPARATOR: &str = "+raft.";

/// The evidence that all stores have this server's protocol. A store starts without any.
#[derive(Default)]
pub(crate) struct SharedProtocol {
    is_in_cluster_version: AtomicBool,
    is_in_all_stores: AtomicBool,
}

impl SharedProtocol {
    pub(crate) fn set_cluster_version(&self, version: &str) {
        self.is_in_cluster_version
            .store(has_protocol(version), Ordering::Relaxed);
    }

    pub(crate) fn is_in_cluster_version(&self) -> bool {
        self.is_in_cluster_version.load(Ordering::Relaxed)
    }

    pub(crate) fn set_stores(&self, stores: &[Store]) {
        // The list is empty if PD did not respond.
        let is_shared =
            !stores.is_empty() && stores.iter().map(Store::get_version).all(has_protocol);

        self.is_in_all_stores.store(is_shared, Ordering::Relaxed);
    }

    pub(crate) fn is_proven(&self) -> bool {
        self.is_in_cluster_version() || self.is_in_all_stores.load(Ordering::Relaxed)
    }
}

/// Returns the version that a store registers with PD: `base` with the protocol revision.
#[must_use]
pub fn store_version(base: &str) -> String {
    format!("{base}{SEPARATOR}{REVISION}")
}

/// Returns whether a store version or a cluster version has this revision, or a later one.
fn has_protocol(version: &str) -> bool {
    let Some((_, revision)) = version.split_once(SEPARATOR) else {
        return false;
    };

    revision
        .parse::<u32>()
        .is_ok_and(|revision| revision >= REVISION)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_proven_by_stores(versions: &[&str]) -> bool {
        let to_store = |version: &&str| {
            let mut store = Store::default();
            store.set_version((*version).to_owned());
            store
        };
        let stores: Vec<_> = versions.iter().map(to_store).collect();

        let protocol = SharedProtocol::default();
        protocol.set_cluster_version("8.5.5");
        protocol.set_stores(&stores);
        protocol.is_proven()
    }

    #[test]
    fn list_of_stores_proves_the_protocol_only_if_all_have_it() {
        let ours = "8.5.5+raft.5";

        assert!(is_proven_by_stores(&[ours, ours]));
        assert!(!is_proven_by_stores(&[ours, "8.5.3"]));
        assert!(!is_proven_by_stores(&[ours, "8.5.5+raft.4"]));
        assert!(!is_proven_by_stores(&[]));
    }

    #[test]
    fn only_the_suffix_gives_a_revision() {
        assert_eq!(store_version("8.5.5"), "8.5.5+raft.5");
        assert!(has_protocol("8.5.5+raft.5"));
        assert!(has_protocol("8.5.5+raft.12"));

        for version in ["", "8.5.5", "9.0.0+7", "8.5.5+raft.x"] {
            assert!(!has_protocol(version), "{version}");
        }
    }
}
