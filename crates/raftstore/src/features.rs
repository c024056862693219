//! The features of the replication protocol that a store may use only when all stores have them.
//!
//! A store appends the revision of its protocol to the version that it registers with PD, as in
//! `8.5.5+raft.1`. PD's cluster version is the lowest version of all stores, so its revision is one
//! that every store supports. A version without the suffix has revision 0.

/// The revision of this implementation: that of its newest [`Feature`].
const REVISION: u32 = 2;

/// Separates the revision from the version. Semantic versioning treats it as build metadata.
const SEPARATOR: &str = "+raft.";

/// A Raft command or message that stores of an earlier revision do not understand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// A leader asks the follower before it generates a snapshot.
    SnapshotPrecheck,
    /// Replicas respond to `ComputeHash` with their hash.
    ConsistencyCheck,
    /// Leaders respond to `MsgReadIndex`, and send safe timestamps.
    ReplicaRead,
    /// Replicas apply `PrepareMerge`, `CommitMerge` and `RollbackMerge`.
    Merge,
}

impl Feature {
    /// Returns the revision that introduced the feature.
    pub(crate) fn revision(self) -> u32 {
        match self {
            Feature::SnapshotPrecheck | Feature::ConsistencyCheck => 1,
            Feature::ReplicaRead | Feature::Merge => 2,
        }
    }
}

/// Returns the version that a store registers with PD: `base` with the protocol revision.
#[must_use]
pub fn store_version(base: &str) -> String {
    format!("{base}{SEPARATOR}{REVISION}")
}

/// Returns the protocol revision in a store version or a cluster version.
pub(crate) fn revision_of(version: &str) -> u32 {
    let revision = version.split_once(SEPARATOR);
    revision.and_then(|(_, it)| it.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_suffix_gives_a_revision() {
        assert_eq!(revision_of(&store_version("8.5.5")), REVISION);
        assert_eq!(revision_of("8.5.5+raft.12"), 12);
        for version in ["", "8.5.5", "9.0.0+7", "8.5.5+raft.x"] {
            assert_eq!(revision_of(version), 0, "{version}");
        }
    }
}
