//! The features of the replication protocol that a store may use only when all stores have them.
//!
//! A store appends the revision of its protocol to the version that it registers with PD, as in
//! `8.5.5+raft.1`. PD's cluster version is the lowest version of all stores, so its revision is one
//! that every store supports. A version without the suffix has revision 0.
//!
//! TiKV's PD never moves its cluster version to one with a suffix. Under it, the list of all stores
//! enables the features. While that list has a TiKV store, it enables only those that TiKV has too.

use std::sync::atomic::{AtomicU32, Ordering};

use kvproto_messages::metapb::Store;
use parking_lot::RwLock;

/// The revision of this implementation. Revision 5 adds no [`Feature`]: from there on a store hides
/// the reserved keys.
const REVISION: u32 = 5;

/// Separates the revision from the version. Semantic versioning treats it as build metadata.
const SEPARATOR: &str = "+raft.";

/// A Raft command or message that stores of an earlier revision do not understand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// A leader asks the follower before it generates a snapshot.
    SnapshotPrecheck,
    /// Replicas respond to `ComputeHash` with their hash.
    ConsistencyCheck,
    /// Leaders respond to `MsgReadIndex`.
    ReplicaRead,
    /// Replicas apply `PrepareMerge`, `CommitMerge` and `RollbackMerge`.
    Merge,
    /// Stores send each other safe timestamps.
    SafeTs,
    /// Replicas apply `IngestSST`.
    Ingest,
    /// The target of a merge applies `RollbackMerge`, which cancels the merge.
    CancelMerge,
}

impl Feature {
    /// Returns the revision that introduced the feature.
    fn revision(self) -> u32 {
        match self {
            Feature::SnapshotPrecheck | Feature::ConsistencyCheck => 1,
            Feature::ReplicaRead | Feature::Merge | Feature::SafeTs => 2,
            Feature::Ingest => 3,
            Feature::CancelMerge => 4,
        }
    }

    fn is_in_tikv(self) -> bool {
        matches!(
            self,
            Feature::ReplicaRead | Feature::Merge | Feature::Ingest
        )
    }
}

/// What a store knows about the features of all others.
#[derive(Default)]
pub(crate) struct Features {
    of_cluster_version: AtomicU32,
    /// The lowest revision of the stores other than TiKV's, and whether there is one of TiKV.
    of_stores: RwLock<(u32, bool)>,
}

impl Features {
    pub(crate) fn set_cluster_version(&self, version: &str) {
        let revision = revision_of(version);
        self.of_cluster_version.store(revision, Ordering::Relaxed);
    }

    pub(crate) fn are_all_in_cluster_version(&self) -> bool {
        self.of_cluster_version.load(Ordering::Relaxed) >= REVISION
    }

    pub(crate) fn set_stores(&self, stores: &[Store]) {
        // The releases of this server that have no suffix register no Git hash, and TiKV does.
        let is_tikv =
            |it: &&Store| revision_of(it.get_version()) == 0 && !it.get_git_hash().is_empty();
        let others = stores.iter().filter(|it| !is_tikv(it));
        let lowest = others.map(|it| revision_of(it.get_version())).min();
        *self.of_stores.write() = (lowest.unwrap_or(0), stores.iter().any(|it| is_tikv(&it)));
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.of_cluster_version.load(Ordering::Relaxed) >= feature.revision() || {
            let (lowest, has_tikv) = *self.of_stores.read();
            lowest >= feature.revision() && (feature.is_in_tikv() || !has_tikv)
        }
    }
}

/// Returns the version that a store registers with PD: `base` with the protocol revision.
#[must_use]
pub fn store_version(base: &str) -> String {
    format!("{base}{SEPARATOR}{REVISION}")
}

/// Returns the protocol revision in a store version or a cluster version.
fn revision_of(version: &str) -> u32 {
    let revision = version.split_once(SEPARATOR);
    revision.and_then(|(_, it)| it.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_of_stores_enables_what_all_of_them_have() {
        let enabled = |stores: &[(&str, &str)]| {
            let stores = stores.iter().map(|(version, git_hash)| {
                let mut store = Store::default();
                store.set_version((*version).to_owned());
                store.set_git_hash((*git_hash).to_owned());
                store
            });
            let features = Features::default();
            features.set_cluster_version("8.5.5");
            features.set_stores(&stores.collect::<Vec<_>>());
            [Feature::ConsistencyCheck, Feature::Merge, Feature::SafeTs].map(|it| features.has(it))
        };
        let (ours, tikv) = (("8.5.5+raft.2", ""), ("8.5.3", "2b1f6c0"));
        assert_eq!(enabled(&[ours, ours]), [true, true, true]);
        assert_eq!(enabled(&[ours, tikv]), [false, true, false]);
        assert_eq!(enabled(&[ours, ("8.5.5+raft.1", "")]), [true, false, false]);
        assert_eq!(enabled(&[ours, tikv, ("8.5.5", "")]), [false; 3]);
    }

    #[test]
    fn only_the_suffix_gives_a_revision() {
        assert_eq!(revision_of(&store_version("8.5.5")), REVISION);
        assert_eq!(revision_of("8.5.5+raft.12"), 12);
        for version in ["", "8.5.5", "9.0.0+7", "8.5.5+raft.x"] {
            assert_eq!(revision_of(version), 0, "{version}");
        }
    }
}
