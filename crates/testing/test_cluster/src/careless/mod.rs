//! Careless clients: ordinary requests, in numbers or sizes that could take a server down.
//!
//! A [`Case`] checks only what its own client sees: the cluster must serve it, or quickly reject it
//! with an error that names a limit. A [`Trial`] checks the servers and their other clients.

mod bystander;
mod etcd;
mod http_api;
mod import;
mod locks;
mod outcome;
mod region;
mod store;
mod target;
mod trial;

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

pub use outcome::Outcome;
pub use region::{KeyKind, Region, StoreRequest};
pub use target::Target;
pub use trial::Trial;

const MIB: usize = 1 << 20;

/// How long a client leaves its responses unread before it disconnects.
const UNREAD_FOR: Duration = Duration::from_secs(8);

/// One way to be careless. Each says what its size counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Case {
    /// One etcd put with a value of this many MiB.
    LargeEtcdPut,
    /// This many concurrent etcd puts of 1 MiB.
    ConcurrentEtcdPuts,
    /// The deletion of an etcd prefix with this many keys of 100 bytes.
    EtcdPrefixDeletion,
    /// The expiry of an etcd lease with this many keys of 4 KB.
    EtcdLeaseExpiry,
    /// The deletion of this many etcd keys, beside a tenth as many watchers of other keys.
    EtcdDeletionBesideWatchers,
    /// A list of this many etcd keys, in pages of 100.
    EtcdPages,
    /// One etcd transaction with 128 comparisons and 128 counts, each over this many keys.
    EtcdRangeTransaction,
    /// This many lists of up to 16 MiB of etcd values, which the client does not read.
    UnreadEtcdLists,
    /// One split at this many keys of 7,000 bytes.
    ManySplitKeys,
    /// Two splits at neighbouring keys of this many KB.
    LongSplitKeys,
    /// This many raw range deletions with the same start and a growing end, and then a get.
    JournalTrims,
    /// An etcd put that inflates to this many MiB.
    CompressedEtcdPut,
    /// A raw put that inflates to this many MiB.
    CompressedRawPut,
    /// This many `BatchCommands` streams with 24 gets of 1 MiB, which the client does not read.
    UnreadGets,
    /// This many holders of a shared lock on one key.
    SharedLocks,
    /// This many transactions that wait for one key.
    LockWaiters,
    /// This many HTTP transactions whose responses need escapes, and are not read.
    UnreadEscapedResponses,
    /// This many HTTP watches that catch up on up to 24 MiB of changes, and are not read.
    UnreadWatches,
    /// The import of a line with a value of this many MiB.
    LongImportLine,
    /// One uncompressed raw put with a value of this many MiB.
    LargeRawPut,
}

/// Each case, with a size that takes a server without limits down, or far beyond its memory, or
/// stalls it.
pub const HARMFUL_SIZES: &[(Case, usize)] = &[
    (Case::LargeEtcdPut, 10),
    (Case::ConcurrentEtcdPuts, 40),
    (Case::EtcdPrefixDeletion, 80_000),
    (Case::EtcdLeaseExpiry, 2_500),
    (Case::EtcdDeletionBesideWatchers, 50_000),
    (Case::EtcdPages, 50_000),
    (Case::EtcdRangeTransaction, 50_000),
    (Case::UnreadEtcdLists, 150),
    (Case::ManySplitKeys, 900),
    (Case::LongSplitKeys, 4_000),
    (Case::JournalTrims, 15_000),
    (Case::CompressedEtcdPut, 400),
    (Case::CompressedRawPut, 300),
    (Case::UnreadGets, 16),
    (Case::SharedLocks, 1_000),
    (Case::LockWaiters, 2_000),
    (Case::UnreadEscapedResponses, 5),
    (Case::UnreadWatches, 32),
    (Case::LongImportLine, 200),
    (Case::LargeRawPut, 120),
];

impl Case {
    /// Writes the data that the case needs. These requests are harmless, and must be served.
    pub async fn prepare(self, target: &Target, size: usize) -> anyhow::Result<()> {
        let name = &self.key_name();

        match self {
            Case::EtcdPrefixDeletion => etcd::put_keys(target, name, size, 100).await,
            Case::EtcdDeletionBesideWatchers | Case::EtcdPages | Case::EtcdRangeTransaction => {
                etcd::put_keys(target, name, size, 0).await
            }
            Case::UnreadEtcdLists => etcd::put_large_values(target, name, size).await,
            Case::ManySplitKeys => store::split_off(target, name).await,
            Case::UnreadGets => store::put_large_value(target, name).await,
            Case::UnreadEscapedResponses => http_api::put_unprintable_values(target, name).await,
            Case::LargeEtcdPut
            | Case::ConcurrentEtcdPuts
            | Case::EtcdLeaseExpiry
            | Case::LongSplitKeys
            | Case::JournalTrims
            | Case::CompressedEtcdPut
            | Case::CompressedRawPut
            | Case::SharedLocks
            | Case::LockWaiters
            | Case::UnreadWatches
            | Case::LongImportLine
            | Case::LargeRawPut => Ok(()),
        }
    }

    /// Runs the case, after [`prepare`](Self::prepare) with the same size.
    ///
    /// # Errors
    ///
    /// Fails if a request was neither served, nor quickly rejected with the name of a limit.
    pub async fn run(self, target: &Target, size: usize) -> anyhow::Result<Outcome> {
        let name = &self.key_name();

        match self {
            Case::LargeEtcdPut => etcd::put_concurrently(target, name, 1, size * MIB).await,
            Case::ConcurrentEtcdPuts => etcd::put_concurrently(target, name, size, MIB).await,
            Case::EtcdPrefixDeletion => etcd::delete_prefix(target, name).await,
            Case::EtcdLeaseExpiry => etcd::let_lease_expire(target, name, size).await,
            Case::EtcdDeletionBesideWatchers => {
                etcd::delete_beside_watchers(target, name, size / 10).await
            }
            Case::EtcdPages => etcd::list_in_pages(target, name, size).await,
            Case::EtcdRangeTransaction => etcd::compare_and_count(target, name).await,
            Case::UnreadEtcdLists => etcd::list_without_reading(target, name, size).await,
            Case::ManySplitKeys => store::split_at_many_keys(target, name, size).await,
            Case::LongSplitKeys => store::split_at_long_keys(target, name, size * 1000).await,
            Case::JournalTrims => store::trim_journal(target, name, size).await,
            Case::CompressedEtcdPut => etcd::put_compressed(target, name, size * MIB).await,
            Case::CompressedRawPut => store::put_compressed(target, name, size * MIB).await,
            Case::UnreadGets => store::get_without_reading(target, name, size).await,
            Case::SharedLocks => locks::share_one_key(target, name, size).await,
            Case::LockWaiters => locks::wait_for_one_key(target, name, size).await,
            Case::UnreadEscapedResponses => http_api::get_without_reading(target, name, size).await,
            Case::UnreadWatches => http_api::watch_without_reading(target, name, size).await,
            Case::LongImportLine => import::import_long_line(target, name, size).await,
            Case::LargeRawPut => store::put_uncompressed(target, name, size * MIB).await,
        }
    }

    /// Each case has keys of its own, so that all can run at once.
    fn key_name(self) -> String {
        format!("case{:02}/", self as u8)
    }
}

/// Keeps connections or calls open without reading from them, and then closes them.
async fn leave_unread<T>(responses: Vec<T>) -> Outcome {
    sleep_until(Instant::now() + UNREAD_FOR).await;

    drop(responses);
    Outcome::Unread
}

/// Returns the key of a numbered item. The keys sort like the numbers.
fn numbered(prefix: &[u8], number: usize) -> Vec<u8> {
    [prefix, format!("{number:08}").as_bytes()].concat()
}

/// Returns a key above all keys that the cases put below `prefix`, which continue in ASCII.
fn end_of(prefix: &[u8]) -> Vec<u8> {
    [prefix, &[0xff]].concat()
}
