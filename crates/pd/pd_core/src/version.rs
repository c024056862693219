//! Store and cluster versions: semantic versions, parsed as leniently as stores require.

use kvproto::metapb::Store;
use pd_etcd::{Error, Result};
use semver::Version;

/// The protocol revision of release 0.1.4, the oldest whose stores may run beside today's.
const REVISION_MIN: u32 = 5;

/// What the operator does about a running store that [`is_outdated`].
pub const UPGRADE_STEP: &str = "either stop all servers and start them with this release, \
    or first upgrade all of them to 0.1.4; see docs/operate/upgrading.md";

/// Parses a store's version. A leading `v` is allowed, and an empty string means 1.0.0.
pub fn parse(text: &str) -> Result<Version> {
    let bare = text.strip_prefix('v').unwrap_or(text);
    if bare.is_empty() {
        return Ok(Version::new(1, 0, 0));
    }
    Version::parse(bare)
        .map_err(|error| Error::Refused(format!("invalid store version {text:?}: {error}")))
}

/// Returns whether a store of this version may join: it is newer, or of the same minor release.
pub(crate) fn is_compatible(cluster: &Version, store: &Version) -> bool {
    store > cluster || (store.major, store.minor) == (cluster.major, cluster.minor)
}

/// Returns whether a store is of a release of this server that must not run beside today's.
pub fn is_outdated(store: &Store) -> bool {
    match revision_of(store.get_version()) {
        Some(_) => has_outdated_revision(store),
        // The releases before the first revision register no Git hash, and TiKV does.
        None => store.get_git_hash().is_empty(),
    }
}

/// Returns whether a store names a protocol revision that is too old.
pub(crate) fn has_outdated_revision(store: &Store) -> bool {
    revision_of(store.get_version()).is_some_and(|revision| revision < REVISION_MIN)
}

/// Returns whether a cluster version shows that all stores have today's protocol.
pub fn has_current_revision(cluster_version: &str) -> bool {
    revision_of(cluster_version).is_some_and(|revision| revision >= REVISION_MIN)
}

/// Returns the protocol revision that ends a version, as in `8.5.5+raft.5`.
fn revision_of(version: &str) -> Option<u32> {
    let (_, revision) = version.split_once("+raft.")?;

    revision.parse().ok()
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case("8.5.5", "8.5.5", true; "same")]
    #[test_case("8.5.5", "8.5.1", true; "same minor release")]
    #[test_case("8.5.5", "9.0.0-alpha", true; "newer")]
    #[test_case("8.5.5", "8.4.9", false; "older minor release")]
    #[test_case("8.5.5", "7.5.5", false; "older major release")]
    #[test_case("8.5.5", "v8.5.9", true; "leading v")]
    #[test_case("1.0.0", "", true; "no version")]
    fn compatibility(cluster: &str, store: &str, expected: bool) {
        let result = is_compatible(&parse(cluster).unwrap(), &parse(store).unwrap());
        assert_eq!(result, expected);
    }

    #[test_case("8.5.5+raft.5", "82572ca" => false; "last release")]
    #[test_case("8.5.5+raft.6", "" => false; "later release")]
    #[test_case("8.5.5+raft.4", "7089b03" => true; "earlier revision")]
    #[test_case("8.5.5", "" => true; "before the first revision")]
    #[test_case("8.5.3", "2b1f6c0" => false; "tikv")]
    fn outdated_stores(version: &str, git_hash: &str) -> bool {
        let mut store = Store::default();
        store.set_version(version.to_owned());
        store.set_git_hash(git_hash.to_owned());

        is_outdated(&store)
    }

    #[test]
    fn invalid_version_is_rejected() {
        for text in ["abc", "1", "1.2", "1.2.x", "vv1.2.3"] {
            assert!(parse(text).unwrap_err().to_string().contains(text));
        }
    }
}
