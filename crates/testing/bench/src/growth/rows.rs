//! The rows of the growth test, with sizes at which all of them take minutes in a release build.

use test_cluster::careless::Case;

use super::jobs::Job;

/// Something that a user can have many of.
#[derive(Debug)]
pub struct Row {
    /// The name that selects the row.
    pub name: &'static str,
    /// What its size counts.
    pub about: &'static str,
    /// The smaller of its two sizes.
    pub size: usize,
    pub(super) job: Job,
}

/// All rows, in the order in which they run.
pub const ROWS: &[Row] = &[
    Row {
        name: "optimistic-keys",
        about: "keys of an optimistic transaction",
        size: 20_000,
        job: Job::OptimisticKeys,
    },
    Row {
        name: "pessimistic-keys",
        about: "keys of a pessimistic transaction",
        size: 20_000,
        job: Job::PessimisticKeys,
    },
    Row {
        name: "versions",
        about: "versions of a key that is read",
        size: 200,
        job: Job::Versions,
    },
    Row {
        name: "rollbacks",
        about: "rollbacks of a key that is read",
        size: 200,
        job: Job::Rollbacks,
    },
    Row {
        name: "abandoned",
        about: "abandoned transactions that a scan resolves",
        size: 100,
        job: Job::AbandonedTransactions,
    },
    Row {
        name: "plan-rows",
        about: "rows that a plan aggregates",
        size: 20_000,
        job: Job::PlanRows,
    },
    Row {
        name: "plan-ranges",
        about: "key ranges of a plan",
        size: 2_000,
        job: Job::PlanRanges,
    },
    Row {
        name: "import",
        about: "imported rows",
        size: 50_000,
        job: Job::Import,
    },
    Row {
        name: "export",
        about: "exported rows",
        size: 50_000,
        job: Job::Export,
    },
    Row {
        name: "backup",
        about: "rows of a backup",
        size: 50_000,
        job: Job::Backup,
    },
    Row {
        name: "restore",
        about: "restored rows",
        size: 50_000,
        job: Job::Restore,
    },
    Row {
        name: "undo",
        about: "rows that `undo` changes",
        size: 10_000,
        job: Job::Undo,
    },
    Row {
        name: "log-verify",
        about: "rows of a log that is verified",
        size: 20_000,
        job: Job::LogRows,
    },
    Row {
        name: "log-objects",
        about: "objects of a log that is verified",
        size: 15,
        job: Job::LogObjects,
    },
    Row {
        name: "regions",
        about: "regions that are split off, listed, counted and watched",
        size: 1_000,
        job: Job::Regions,
    },
    Row {
        name: "keyspaces",
        about: "keyspaces that are created and listed",
        size: 50,
        job: Job::Keyspaces,
    },
    Row {
        name: "grants",
        about: "grants of roles, added one by one",
        size: 50,
        job: Job::Grants,
    },
    Row {
        name: "rules",
        about: "placement rules, added one by one",
        size: 50,
        job: Job::Rules,
    },
    Row {
        name: "leases",
        about: "etcd leases that are granted and revoked",
        size: 2_000,
        job: Job::Leases,
    },
    Row {
        name: "ttls",
        about: "keys that are put with a TTL and expire",
        size: 3_000,
        job: Job::Ttls,
    },
    Row {
        name: "idempotency-records",
        about: "HTTP puts with an idempotency key",
        size: 1_000,
        job: Job::IdempotencyRecords,
    },
    Row {
        name: "watches",
        about: "HTTP watches that get one change each",
        size: 300,
        job: Job::Watches,
    },
    Row {
        name: "connections",
        about: "gRPC connections to a store",
        size: 500,
        job: Job::Connections,
    },
    Row {
        name: "etcd-put",
        about: "MiB of one etcd value",
        size: 1,
        job: Job::Careless(Case::LargeEtcdPut),
    },
    Row {
        name: "etcd-puts",
        about: "concurrent etcd puts of 1 MiB",
        size: 4,
        job: Job::Careless(Case::ConcurrentEtcdPuts),
    },
    Row {
        name: "etcd-deletion",
        about: "keys of a deleted etcd prefix",
        size: 8_000,
        job: Job::Careless(Case::EtcdPrefixDeletion),
    },
    Row {
        name: "etcd-lease-keys",
        about: "keys of 4 KB whose lease expires",
        size: 250,
        job: Job::Careless(Case::EtcdLeaseExpiry),
    },
    Row {
        name: "etcd-watchers",
        about: "deleted etcd keys, beside a tenth as many watchers",
        size: 20_000,
        job: Job::Careless(Case::EtcdDeletionBesideWatchers),
    },
    Row {
        name: "etcd-pages",
        about: "etcd keys, listed in pages of 100",
        size: 20_000,
        job: Job::Careless(Case::EtcdPages),
    },
    Row {
        name: "etcd-ranges",
        about: "etcd keys under 128 comparisons and counts",
        size: 20_000,
        job: Job::Careless(Case::EtcdRangeTransaction),
    },
    Row {
        name: "unread-lists",
        about: "unread etcd lists of 16 MiB",
        size: 16,
        job: Job::Careless(Case::UnreadEtcdLists),
    },
    Row {
        name: "split-keys",
        about: "keys of 7,000 bytes in one split",
        size: 90,
        job: Job::Careless(Case::ManySplitKeys),
    },
    Row {
        name: "split-key-size",
        about: "KB of two neighbouring split keys",
        size: 400,
        job: Job::Careless(Case::LongSplitKeys),
    },
    Row {
        name: "journal-trims",
        about: "overlapping raw range deletions",
        size: 1_500,
        job: Job::Careless(Case::JournalTrims),
    },
    Row {
        name: "compressed-etcd-put",
        about: "MiB of a compressed etcd put",
        size: 60,
        job: Job::Careless(Case::CompressedEtcdPut),
    },
    Row {
        name: "compressed-raw-put",
        about: "MiB of a compressed raw put",
        size: 60,
        job: Job::Careless(Case::CompressedRawPut),
    },
    Row {
        name: "unread-gets",
        about: "streams with 24 unread gets of 1 MiB",
        size: 2,
        job: Job::Careless(Case::UnreadGets),
    },
    Row {
        name: "shared-locks",
        about: "holders of a shared lock on one key",
        size: 500,
        job: Job::Careless(Case::SharedLocks),
    },
    Row {
        name: "lock-waiters",
        about: "waiters for one key",
        size: 500,
        job: Job::Careless(Case::LockWaiters),
    },
    Row {
        name: "unread-escapes",
        about: "unread HTTP responses that need escapes",
        size: 1,
        job: Job::Careless(Case::UnreadEscapedResponses),
    },
    Row {
        name: "unread-watches",
        about: "unread HTTP watches that catch up",
        size: 24,
        job: Job::Careless(Case::UnreadWatches),
    },
    Row {
        name: "import-line",
        about: "MiB of one imported line",
        size: 20,
        job: Job::Careless(Case::LongImportLine),
    },
];
