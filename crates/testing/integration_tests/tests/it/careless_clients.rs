//! No careless client takes a server down, or disturbs another client.
//!
//! `cargo xtask bench --careless` also runs all cases at once, which needs release builds.

use test_case::test_case;
use test_cluster::careless::{Case, HARMFUL_SIZES, Trial};

/// Returns the size of a case for debug builds.
fn size_of(case: Case) -> usize {
    match case {
        // The trims run one after another, and a debug build needs minutes for their harmful size.
        Case::JournalTrims => 600,
        _ => {
            let listed = HARMFUL_SIZES.iter().find(|(known, _)| *known == case);
            listed.unwrap().1
        }
    }
}

#[test_case(Case::LargeEtcdPut; "large etcd put")]
#[test_case(Case::ConcurrentEtcdPuts; "concurrent etcd puts")]
#[test_case(Case::EtcdPrefixDeletion; "etcd prefix deletion")]
#[test_case(Case::EtcdLeaseExpiry; "etcd lease expiry")]
#[test_case(Case::EtcdDeletionBesideWatchers; "etcd deletion beside watchers")]
#[test_case(Case::EtcdPages; "etcd pages")]
#[test_case(Case::EtcdRangeTransaction; "etcd range transaction")]
#[test_case(Case::UnreadEtcdLists; "unread etcd lists")]
#[test_case(Case::ManySplitKeys; "many split keys")]
#[test_case(Case::LongSplitKeys; "long split keys")]
#[test_case(Case::JournalTrims; "journal trims")]
#[test_case(Case::CompressedEtcdPut; "compressed etcd put")]
#[test_case(Case::CompressedRawPut; "compressed raw put")]
#[test_case(Case::UnreadGets; "unread gets")]
#[test_case(Case::SharedLocks; "shared locks")]
#[test_case(Case::LockWaiters; "lock waiters")]
#[test_case(Case::UnreadEscapedResponses; "unread escaped responses")]
#[test_case(Case::UnreadWatches; "unread watches")]
#[test_case(Case::LongImportLine; "long import line")]
#[test_case(Case::LargeRawPut; "large raw put")]
#[tokio::test]
async fn cluster_bears(case: Case) {
    let trial = Trial::run(&[(case, size_of(case))]).await.unwrap();
    println!("{trial}");

    let problems = trial.problems();
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
