//! The cluster's record of range deletions and ingests, for consumers that were away.
//!
//! Each gap is a key in PD's etcd store: the prefix, then the timestamp as 20 decimal digits. Its
//! value is the range, as a `kvrpcpb.KeyRange`. A gap is deleted once GC has passed it, because no
//! consumer can resume from there.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kvproto::kvrpcpb;
use pd_client::RpcClient;
use pd_client::internal::{meta_delete, meta_put, meta_scan};
use protobuf::Message as _;
use txn_types::{KeyRange, TimeStamp};

const PREFIX: &str = "/tikv-server/gaps/";

/// A change to a range that leaves no versions behind: a range deletion or an ingest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The encoded keys.
    pub range: KeyRange,
    /// It takes effect after this timestamp, and before any resolved timestamp passes it.
    pub ts: TimeStamp,
}

impl Gap {
    /// Returns the part of the gap in `range`.
    pub(crate) fn within(&self, range: &KeyRange) -> Option<Gap> {
        let range = self.range.intersection(range)?;
        Some(Gap { range, ts: self.ts })
    }
}

/// Keeps gaps durably, for all stores of a cluster.
pub trait GapLog: Send + Sync {
    /// Adds a gap. No two have the same timestamp.
    fn record(&self, gap: Gap) -> BoxFuture<'_, pd_client::Result<()>>;

    /// Returns the gaps above a timestamp.
    fn list_after(&self, ts: TimeStamp) -> BoxFuture<'_, pd_client::Result<Vec<Gap>>>;

    /// Deletes the gaps below a timestamp.
    fn delete_before(&self, ts: TimeStamp) -> BoxFuture<'_, pd_client::Result<()>>;
}

/// The gap log of a real cluster.
pub struct PdGapLog(pub RpcClient);

fn key_of(ts: TimeStamp) -> Vec<u8> {
    format!("{PREFIX}{:020}", ts.into_inner()).into_bytes()
}

fn decode(key: &[u8], value: &[u8]) -> Option<Gap> {
    let digits = key.strip_prefix(PREFIX.as_bytes())?;
    let ts = str::from_utf8(digits).ok()?.parse().ok()?;

    // A range that cannot be read counts as all keys, so that no gap is missed.
    let range = kvrpcpb::KeyRange::parse_from_bytes(value).unwrap_or_default();
    Some(Gap {
        range: KeyRange::new(&range.start_key, &range.end_key),
        ts: TimeStamp::new(ts),
    })
}

impl GapLog for PdGapLog {
    fn record(&self, gap: Gap) -> BoxFuture<'_, pd_client::Result<()>> {
        let mut range = kvrpcpb::KeyRange::default();
        range.set_start_key(gap.range.start);
        range.set_end_key(gap.range.end);
        let value = range.write_to_bytes().expect("it has no required field");

        async move { meta_put(&self.0, &key_of(gap.ts), value).await }.boxed()
    }

    fn list_after(&self, ts: TimeStamp) -> BoxFuture<'_, pd_client::Result<Vec<Gap>>> {
        let keys = KeyRange::new(&key_of(ts.next()), &key_of(TimeStamp::max()));

        async move {
            let pairs = meta_scan(&self.0, keys).await?;
            let gaps = pairs.iter().filter_map(|(key, value)| decode(key, value));
            Ok(gaps.collect())
        }
        .boxed()
    }

    fn delete_before(&self, ts: TimeStamp) -> BoxFuture<'_, pd_client::Result<()>> {
        let keys = KeyRange::new(PREFIX.as_bytes(), &key_of(ts));

        async move {
            for (key, _) in meta_scan(&self.0, keys).await? {
                meta_delete(&self.0, &key).await?;
            }
            Ok(())
        }
        .boxed()
    }
}
